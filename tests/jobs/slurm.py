"""Plays one trace on proffer and on Slurm at the same time. Each has a node that claims 32 CPUs, and the jobs only sleep.

Run it as root in a network namespace of its own, as `cargo xtask bench queue --slurm` does.
"""

import argparse
import json
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

CPUS = 32
LOAD = 0.9
SLURM = """ClusterName=bench
SlurmctldHost={host}(127.0.0.1)
AuthInfo=socket={dir}/munge
SlurmUser=root
StateSaveLocation={dir}/state
SlurmdSpoolDir={dir}/spool
SlurmctldPidFile={dir}/ctld.pid
SlurmdPidFile={dir}/d.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
SchedulerType=sched/backfill
SchedulerParameters=bf_interval=1,bf_resolution=1,batch_sched_delay=0,sched_interval=1
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
NodeName={host} NodeAddr=127.0.0.1 CPUs={cpus}
PartitionName=all Nodes={host} Default=YES State=UP
"""


class Job(NamedTuple):
    arrival: float
    cpus: int
    seconds: int
    # Slurm's limits are whole minutes.
    minutes: int


def trace(seed: int, length: int) -> list[Job]:
    rng = random.Random(seed)
    jobs: list[Job] = []
    while sum(job.cpus * job.seconds for job in jobs) < LOAD * CPUS * length:
        seconds = round(5 * 18 ** rng.random())
        cpus = rng.choices([1, 2, 4, 8, 16, 32], [35, 25, 20, 12, 5, 3])[0]
        jobs.append(Job(rng.uniform(0, length), cpus, seconds, int(seconds * rng.uniform(1.1, 3)) // 60 + 1))
    return sorted(jobs)


def run(*argv: str) -> str:
    return subprocess.run(argv, check=True, stdout=subprocess.PIPE, text=True, timeout=60).stdout


def wait(what: str, seconds: int, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + seconds
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.5)


def start(stack: ExitStack, root: Path, proffer: str) -> None:
    def daemon(*argv: str) -> None:
        stack.callback(stack.enter_context(subprocess.Popen(argv, stdout=subprocess.DEVNULL)).terminate)

    def prints(text: str, *argv: str) -> bool:
        return text in subprocess.run(argv, capture_output=True, text=True, timeout=60).stdout

    run("ip", "link", "set", "lo", "up")
    # Slurm resolves no address on a machine that has only 127.0.0.1.
    run("ip", "address", "add", "192.0.2.1/32", "dev", "lo")
    (root / "key").write_bytes(os.urandom(1024))
    (root / "key").chmod(0o400)
    (root / "slurm.conf").write_text(SLURM.format(host=socket.gethostname().split(".")[0], dir=root, cpus=CPUS))
    os.environ.update(SLURM_CONF=f"{root}/slurm.conf", PROFFER_MASTER="127.0.0.1:5050")
    daemon("munged", "-Ff", f"--socket={root}/munge", *(f"--{it}-file={root}/{it}" for it in ("key", "pid", "seed")))
    wait("munged", 30, (root / "munge").exists)
    daemon("slurmctld", "-Dc")
    daemon("slurmd", "-D")
    resources = f"--agent-flag=--resources=cpus:{CPUS};mem:8GiB"
    daemon(proffer, "dev", f"--dir={root}/dev", "--containerizer=process", resources)
    wait("Slurm", 60, lambda: prints("idle", "sinfo"))
    wait("proffer", 60, lambda: prints('"jobs"', proffer, "-o", "json", "job", "list"))


def play(name: str, proffer: str, out: Path, jobs: list[Job], length: int) -> dict[str, object]:
    out.mkdir()
    out.chmod(0o777)
    began = time.time()
    for number, job in enumerate(jobs):
        command = f"touch {out}/{number}; exec sleep {job.seconds}"
        time.sleep(max(0, began + job.arrival - time.time()))
        if name == "slurm":
            run("sbatch", f"-c{job.cpus}", f"-t{job.minutes}", "-o/dev/null", "--wrap", command)
        else:
            flags = [f"--cpus={job.cpus}", f"--timeout={job.minutes}m"]
            run(proffer, "job", "create", f"j{number}", *flags, "--", "sh", "-c", command)
            run(proffer, "job", "run", f"j{number}")
    wait(f"the jobs of {name}", 600, lambda: len(list(out.iterdir())) == len(jobs))
    starts = [(job, (out / str(number)).stat().st_mtime - began) for number, job in enumerate(jobs)]
    end = max(at + job.seconds for job, at in starts)
    active = ["squeue", "-h", "-o%T"] if name == "slurm" else [proffer, "task", "list", "--state=RUNNING"]
    wait(f"the last jobs of {name}", 120, lambda: "RUNNING" not in run(*active))
    work = sum(job.cpus * min(job.seconds, max(0, length - at)) for job, at in starts)
    return {
        "bench": "queue",
        "scheduler": name,
        "jobs": len(jobs),
        "utilization": round(work / CPUS / length, 3),
        "last_end_s": round(end),
        "mean_wait_s": round(sum(at - job.arrival for job, at in starts) / len(jobs), 1),
        "largest_max_wait_s": round(max((at - job.arrival for job, at in starts if job.cpus >= CPUS / 2), default=0)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("proffer")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--seconds", type=int, default=600)
    args = parser.parse_args()
    if run("ip", "link", "show", "up"):
        parser.error("run it with `unshare --net`")
    jobs = trace(args.seed, args.seconds)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack, ThreadPoolExecutor() as pool:
        root = Path(directory)
        root.chmod(0o755)
        start(stack, root, args.proffer)
        for result in pool.map(lambda it: play(it, args.proffer, root / it, jobs, args.seconds), ["slurm", "proffer"]):
            print(json.dumps(result))


if __name__ == "__main__":
    main()
