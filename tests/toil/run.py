"""Installs Toil from PyPI, and runs workflow.py on `proffer dev`. Needs root, micromamba and a C compiler.

usage: run.py PROFFER
"""

import ctypes
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

TOIL = "toil[mesos]==9.6.0"
# Toil installs its Mesos client only up to this version.
PYTHON = "python=3.10"
LIMIT = 900
CLONE_NEWNET, CLONE_NEWNS = 0x4000_0000, 0x2_0000


def run(*argv: object, cwd: Path | None = None) -> str:
    words = [str(word) for word in argv]
    return subprocess.run(words, cwd=cwd, check=True, timeout=LIMIT, text=True, stdout=subprocess.PIPE).stdout


def run_workflow(master: str, python: Path, shared: Path) -> None:
    script = shutil.copy(Path(__file__).with_name("workflow.py"), shared)
    flags = ["--batchSystem=mesos", f"--mesosEndpoint={master}", "--retryCount=0", "--disableChaining=true"]
    result = run(python, script, shared / "jobs", *flags, "--logLevel=WARNING", cwd=shared)
    assert int(result) == sum(number * number for number in range(1, 19)), result
    with urllib.request.urlopen(f"http://{master}/tasks", timeout=LIMIT) as response:
        states = [task["state"] for task in json.load(response)["tasks"]]
    assert states.count("TASK_FINISHED") >= 20, states
    print(f"toil: {states.count('TASK_FINISHED')} of {len(states)} tasks finished")


def main(proffer: str, place: Path) -> None:
    place.chmod(0o755)
    python, shared = place / "venv/bin/python", place / "shared"
    run("micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge", "-p", place / "env", PYTHON, "pip")
    # With this variable and a virtual environment, Toil names its executor by an absolute path.
    os.environ["TOIL_CHECK_ENV"] = "True"
    run(place / "env/bin/python", "-m", "venv", place / "venv")
    run(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", TOIL)
    shared.mkdir(mode=0o700)
    # After a failure Toil connects to port 5051, which must not be that of another cluster on this machine.
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET | CLONE_NEWNS) == 0, "cannot create namespaces"
    run("mount", "--make-rprivate", "/")
    run("mount", "--bind", "-o", "nosuid", shared, shared)
    run("ip", "link", "set", "lo", "up")
    port = 5050
    flags = ["--agents=1", "--no-services", "--containerizer=linux", f"--port={port}", f"--dir={place / 'dev'}"]
    # Toil's executor resolves its agent's host name.
    flags += [f"--agent-flag=--role-shared-dirs=*={shared}", "--agent-flag=--hostname=localhost"]
    with subprocess.Popen([proffer, "dev", "--quiet", *flags], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as dev:
        try:
            assert dev.stdout and dev.stdout.readline().startswith(b"ready"), "the cluster did not start"
            run_workflow(f"127.0.0.1:{port}", python, shared)
        finally:
            dev.send_signal(signal.SIGINT)
            run("umount", "--lazy", shared)


if __name__ == "__main__":
    if os.geteuid() != 0 or not shutil.which("micromamba"):
        sys.exit("toil: this part needs root, and micromamba on PATH to install Python 3.10")
    # Tasks run Toil from the node's files, and do not see its /tmp.
    with tempfile.TemporaryDirectory(prefix="proffer-test", dir="/opt") as directory:
        main(sys.argv[1], Path(directory))
