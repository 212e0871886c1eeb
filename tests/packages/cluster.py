"""A secured `proffer dev` cluster for the package tests. Usage: test_NAME.py PROFFER AGENT_FLAG"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Optional

from steps import Steps

PROFFER, AGENT_FLAG = sys.argv[1:3]
PATIENCE = 600
# As /proc/net/tcp and tcp6 print them: 0.0.0.0, :: and ::ffff:0.0.0.0, and the state LISTEN.
WILDCARDS = {"0" * 8, "0" * 32, "0" * 16 + "FFFF0000" + "0" * 8}
LISTEN = "0A"


def until(what: str, check: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while not (value := check()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.5)
    return value


def get(url: str, body: Optional[bytes] = None) -> str:
    with urllib.request.urlopen(url, body, timeout=30) as response:
        return str(response.read().decode())


def wildcard_listeners(directory: Path) -> Iterator[str]:
    """The TCP ports on which tasks with their sandbox in `directory` accept connections to any address."""
    tables = filter(Path.exists, (Path("/proc/net/tcp"), Path("/proc/net/tcp6")))
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    ports = {f"socket:[{row[9]}]": int(row[1][-4:], 16) for row in rows if row[3] == LISTEN and row[1][:-5] in WILDCARDS}
    for process in Path("/proc").glob("[0-9]*") if ports else ():
        # Processes end, and files close, at any time.
        with suppress(OSError):
            mounts = (process / "mountinfo").read_text().splitlines()
            if not any(directory.name in mount and " /mnt/proffer/sandbox " in mount for mount in mounts):
                continue
            command = (process / "cmdline").read_text().replace("\0", " ")
            for file in (process / "fd").iterdir():
                with suppress(OSError, KeyError):
                    yield f"port {ports[os.readlink(file)]} of {command[:60]} … {command[60:][-140:]}"


class Cluster:
    def __init__(self, masters: int = 1, agents: int = 2, agent_flags: Iterable[str] = ()) -> None:
        self.dir = Path(tempfile.mkdtemp(prefix="proffer-packages-"))
        self.dir.chmod(0o755)
        self.env = {**os.environ, "XDG_CONFIG_HOME": str(self.dir / "config")}
        self.started = time.monotonic()
        # Below the ports of tasks, and apart from other runs of these tests.
        port = random.randrange(12_000, 19_000, 100)
        flags = [f"--masters={masters}", f"--agents={agents}", f"--port={port}", f"--dir={self.dir}/cluster"]
        flags += ["--secure", "--containerizer=linux", *(f"--agent-flag={flag}" for flag in (AGENT_FLAG, *agent_flags) if flag)]
        self.dev = subprocess.Popen([PROFFER, "dev", *flags], stdout=subprocess.PIPE, text=True)
        self.exposed: set[str] = set()
        self.ended = threading.Event()

    def __enter__(self) -> "Cluster":
        export = next(line for line in self.dev.stdout or [] if line.startswith("export "))
        self.env.update(word.split("=", 1) for word in export.split()[1:])
        threading.Thread(target=self.watch_listeners, daemon=True).start()
        return self

    def watch_listeners(self) -> None:
        """Jobs, hooks and commands open ports too, and only for a while."""
        while not self.ended.wait(2):
            self.exposed.update(wildcard_listeners(self.dir))

    def check_listeners(self) -> None:
        self.exposed.update(wildcard_listeners(self.dir))
        assert not self.exposed, "\n".join(["tasks listen on a wildcard address:", *sorted(self.exposed)])

    def __exit__(self, failed: Any, *_: Any) -> None:
        self.ended.set()
        if failed:
            for package in json.loads(self.call("package", "list", "--json").stdout or "{}").get("packages", []):
                print(self.call("package", "show", package["name"]).stdout)
                for pod in self.pods(package["name"]):
                    for task in filter(None, (pod["last_task"], pod["task"])):
                        logs = self.call("logs", "--tail=25", task)
                        print(f"==> {task}\n{logs.stdout}{logs.stderr}")
        self.dev.send_signal(signal.SIGINT)
        self.dev.wait(120)
        shutil.rmtree(self.dir)
        if not failed:
            self.check_listeners()

    def call(self, *args: str, text: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run([PROFFER, *args], env=self.env, input=text, capture_output=True, text=True, timeout=1500)

    def run(self, *args: str, text: str = "") -> str:
        print(f"{time.monotonic() - self.started:5.0f}s $ proffer", " ".join(args)[:150])
        done = self.call(*args, text=text)
        assert done.returncode == 0, f"exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def json(self, *args: str) -> Any:
        done = self.call("--json", *args)
        assert done.returncode == 0, f"{args}: {done.stderr}"
        return json.loads(done.stdout)

    def install(self, package: str, *options: str) -> None:
        """Pulls the images first, so that the times do not depend on the registry."""
        settings = [f"--set={option}" for option in options]
        install = ("package", "install", package, "--yes", "--timeout=15m", *settings)
        previews = self.json(*install, "--dry-run")["packages"]
        for image in sorted({pod["image"] for preview in previews for pod in preview["pods"]}):
            self.run("image", "pull", image)
        self.run("package", "check", package, *settings)
        self.steps = Steps(self.env, self.call("auth", "ca").stdout, [preview["name"] for preview in previews])
        self.started = time.monotonic()
        with self.steps:
            self.run(*install)
        self.check_listeners()

    def answered(self, package: str) -> None:
        seconds = round(time.monotonic() - self.started, 1)
        steps = {pod: round(took, 2) for pod, took in self.steps.seconds.items()}
        print(json.dumps({"package": package, "install_to_first_answer_s": seconds, "own_steps_s": steps}))

    def pods(self, name: str) -> list[dict[str, Any]]:
        return list(self.json("package", "show", name)["pods"])

    def pod(self, name: str, pod: str) -> dict[str, Any]:
        return next(one for one in self.pods(name) if one["name"] == pod)

    def addresses(self, name: str, endpoint: str) -> list[str]:
        endpoints = self.json("package", "endpoints", name)["endpoints"]
        return [f"{one['address']}:{one['port']}" for one in endpoints if one["name"] == endpoint]

    def kill(self, name: str, pod: str) -> str:
        """Sends SIGKILL to the processes in the pod's PID namespace, and returns the task."""
        task = str(self.pod(name, pod)["task"])
        print(f"{time.monotonic() - self.started:5.0f}s kill -9 in {pod} of {name}")
        self.call("exec", task, "--", "sh", "-c", "kill -9 -1")
        until(f"the end of {task}", lambda: self.pod(name, pod)["task"] != task)
        return task

    def settle(self, name: str) -> None:
        until(f"{name} to settle", lambda: self.json("package", "show", name)["settled"])

    def crash(self, kind: str, index: int) -> None:
        """Kills one of `masters`, `agents` or `services` with SIGKILL. `proffer dev` starts it again."""
        pid = json.loads((self.dir / "cluster/cluster.json").read_text())[kind][index]["pid"]
        print(f"{time.monotonic() - self.started:5.0f}s kill -9 {kind}[{index}]")
        os.kill(pid, signal.SIGKILL)

    @contextmanager
    def silence(self, host: str) -> Iterator[None]:
        """Suspends an agent. Its tasks keep running."""
        pid = json.loads((self.dir / "cluster/cluster.json").read_text())["agents"][int(host.removeprefix("agent-")) - 1]["pid"]
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    @contextmanager
    def power_cut(self, host: str) -> Iterator[None]:
        """Suspends an agent and kills its tasks. Unlike in a real one, the page cache survives."""
        print(f"{time.monotonic() - self.started:5.0f}s power cut of {host}")
        with self.silence(host):
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    mounts = (process / "mountinfo").read_text().splitlines()
                    if any(f"{self.dir.name}/cluster/{host}/" in mount and " /mnt/proffer/sandbox " in mount for mount in mounts):
                        os.kill(int(process.name), signal.SIGKILL)
            yield

    def uninstall(self, *names: str) -> None:
        """Checks that only volumes are kept, and that --delete-data leaves nothing."""
        self.check_listeners()
        for name in names:
            left = self.json("package", "uninstall", name, "--yes")["left"]
            assert all(one["kind"] == "volume" for one in left), left
            if left:
                assert self.json("package", "uninstall", name, "--yes", "--delete-data")["left"] == []
            assert self.call(name, "--help").returncode != 0, "its command is gone"
        for kind, args in [("packages", ["package", "list", "--all"]), ("tasks", ["ps"]), ("volumes", ["volume", "list"])]:
            assert self.json(*args)[kind] == [], kind
        # The static one is for the edge proxy.
        reserved = [one for one in self.json("reservation", "list")["reservations"] if one["dynamic"]]
        assert not reserved, reserved
