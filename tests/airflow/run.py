"""Installs Airflow and its Mesos provider from PyPI, and runs dag.py on `proffer dev`. Needs root and micromamba.

usage: run.py PROFFER
"""

import contextlib
import ctypes
import hashlib
import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

PACKAGES = ["apache-airflow==3.3.2", "avmesos-airflow-provider==0.4.0", "avmesos==0.4.2"]
MASTER, API = "127.0.0.1:5050", "127.0.0.1:8080"
# The user of the official image, and the group that the provider adds for Docker's socket.
USER, GROUP = 50000, 993
LIMIT = 900
CLONE_NEWNET = 0x4000_0000


def run(*argv: object) -> str:
    return subprocess.check_output([str(word) for word in argv], timeout=LIMIT, text=True)


def get(address: str) -> Any:
    with urllib.request.urlopen(f"http://{address}", timeout=LIMIT) as response:
        return json.load(response)


def install(env: Path, image: Path) -> None:
    """Installs Airflow in `env`, and archives that with the node's shell and C library as an image."""
    run("micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge", "-p", env, "python=3.12", "pip")
    run(env / "bin/python", "-m", "pip", "install", "--quiet", "--root-user-action=ignore", *PACKAGES)
    system = [Path(path) for path in re.findall(r"/\S+", run("ldd", "/bin/sh"))]
    libc = next(path for path in system if path.name == "libc.so.6")
    # Wheels expect these of the system.
    names = ("m.so.6", "dl.so.2", "pthread.so.0", "rt.so.1", "util.so.1", "stdc++.so.6", "gcc_s.so.1", "z.so.1")
    system += [libc.with_name(f"lib{name}") for name in names]
    with tempfile.TemporaryDirectory(dir=env.parent) as directory:
        parts, layer = Path(directory), Path(directory, "layer.tar")
        run("tar", "-chf", layer, "-C", "/", "bin/sh", *(path.relative_to("/") for path in system))
        run("tar", "-rf", layer, "-C", "/", env.relative_to("/"))
        with layer.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        variables = [f"PATH={env}/bin:/bin", "USER=airflow", "AIRFLOW_HOME=/tmp", "AIRFLOW__CORE__DAGS_FOLDER=/dags"]
        config = {
            "os": "linux",
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
            "config": {"User": str(USER), "Env": variables},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        (parts / "config.json").write_text(json.dumps(config))
        (parts / "manifest.json").write_text(json.dumps([{"Config": "config.json", "Layers": ["layer.tar"]}]))
        run("tar", "-cf", image, "-C", parts, *os.listdir(parts))


def configure(home: Path, shared: Path, image: Path) -> None:
    shared.mkdir(mode=0o700)
    for name in ("dags", "logs"):
        (shared / name).mkdir()
        os.chown(shared / name, USER, 0)
    (shared / "no-docker").touch()
    shutil.copy(Path(__file__).with_name("dag.py"), shared / "dags")
    settings = {
        "CORE__EXECUTOR": "avmesos_airflow_provider.executors.mesos_executor.MesosExecutor",
        "CORE__DAGS_FOLDER": shared / "dags",
        "CORE__LOAD_EXAMPLES": False,
        "CORE__EXECUTION_API_SERVER_URL": f"http://{API}/execution/",
        "API_AUTH__JWT_ALGORITHM": "HS512",
        "API_AUTH__JWT_AUDIENCE": "airflow",
        "MESOS__MASTER": MASTER,
        "MESOS__FRAMEWORK_NAME": "airflow",
        "MESOS__AUTHENTICATE": False,
        "MESOS__FAILOVER_TIMEOUT": LIMIT,
        "MESOS__MESOS_ATTRIBUTES": [],
        "MESOS__TASK_CPU": 1,
        "MESOS__DOCKER_IMAGE_SLAVE": f"docker-archive:{image}",
        "MESOS__DOCKER_VOLUME_DRIVER": "local",
        "MESOS__DOCKER_VOLUME_DAG_NAME": shared / "dags",
        "MESOS__DOCKER_VOLUME_DAG_CONTAINER_PATH": "/dags",
        "MESOS__DOCKER_VOLUME_LOGS_NAME": shared / "logs",
        "MESOS__DOCKER_VOLUME_LOGS_CONTAINER_PATH": "/logs",
        "MESOS__DOCKER_SOCK": shared / "no-docker",
        "MESOS__DOCKER_USER_GROUP_ID": GROUP,
    }
    os.environ.update({f"AIRFLOW__{name}": str(value) for name, value in settings.items()})
    os.environ.update(AIRFLOW_HOME=str(home), no_proxy="*")


@contextlib.contextmanager
def running(argv: list[str], is_ready: Callable[[], object], stop: int = signal.SIGKILL) -> Iterator[None]:
    """Starts a server and waits until it is ready. After a failure, prints the end of its output."""
    with tempfile.TemporaryFile("a+") as log:
        server = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        try:
            deadline = time.monotonic() + LIMIT
            while True:
                assert server.poll() is None and time.monotonic() < deadline, f"{argv[1]} exited or timed out"
                with contextlib.suppress(OSError):
                    if is_ready():
                        break
                time.sleep(0.5)
            yield
        except BaseException:
            log.seek(0)
            print(log.read()[-5000:], file=sys.stderr)
            raise
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, stop)
            server.wait()


def run_dag(proffer: str, airflow: str, image: Path, place: Path) -> None:
    def have_finished() -> bool:
        tasks = get(f"{MASTER}/tasks")["tasks"]
        for task in tasks:
            if task["state"] not in ("TASK_STAGING", "TASK_STARTING", "TASK_RUNNING", "TASK_FINISHED"):
                subprocess.run([proffer, "logs", f"--master={MASTER}", task["id"]], check=False)
                raise AssertionError(task["statuses"])
        # The masters have no record of a task that they refused.
        with contextlib.closing(sqlite3.connect(place / "home/airflow.db", timeout=LIMIT)) as database:
            runs = [state for (state,) in database.execute("SELECT state FROM dag_run")]
        assert "failed" not in runs, "the DAG failed"
        return runs == ["success"] and [task["state"] for task in tasks] == ["TASK_FINISHED"] * 2

    shared = place / "shared"
    configure(place / "home", shared, image)
    # The provider listens on fixed ports of all addresses, and runs any command that it is sent there.
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "cannot create a network namespace"
    run("ip", "link", "set", "lo", "up")
    run(airflow, "db", "migrate")
    run(airflow, "dags", "reserialize")
    allowed = [f"role-volume-dirs=airflow={shared}", "privileged-roles=airflow", f"image-dirs={image.parent}"]
    dev = [proffer, "dev", "--agents=1", "--no-services", "--containerizer=linux", f"--dir={place / 'dev'}"]
    dev += ["--port=5050", *(f"--agent-flag=--{flag}" for flag in allowed)]
    with (
        running(dev, lambda: get(f"{MASTER}/slaves")["slaves"], signal.SIGINT),
        running([airflow, "api-server", "--workers=1"], lambda: get(f"{API}/execution/health")),
        running([airflow, "scheduler"], have_finished),
    ):
        result = (shared / "logs/result").read_text()
        assert re.fullmatch(rf"airflow\.\d+ {USER} \[{GROUP}\]", result), result
    print("airflow: 2 of 2 tasks finished")


if __name__ == "__main__":
    if os.geteuid() != 0 or not shutil.which("micromamba"):
        sys.exit("airflow: this part needs root, and micromamba on PATH to install Python")
    # The image has Python at the same path, and a container's /tmp would cover it.
    with tempfile.TemporaryDirectory(prefix="proffer-test", dir="/opt") as temporary:
        top = Path(temporary)
        top.chmod(0o755)
        install(top / "env", top / "image.tar")
        run_dag(sys.argv[1], str(top / "env/bin/airflow"), top / "image.tar", top)
