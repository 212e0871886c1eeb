"""What is measured beside Swarm. Times are those that a client sees, not those that a command reports."""

import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import faults
from clients import Log, clients, get
from harness import within
from machines import Machine
from sides import Service, Side, app

PORT = 31080
PER_SECOND = 50
INSTANCES = 10
IDLE_CONTAINERS = 30
SETTLE_S = 20
IDLE_S = 60
HEALTH_CHECK = {"test": ["CMD", "bash", "-c", "< /dev/tcp/127.0.0.1/8080"], "interval": "2s"}
Results = dict[str, float]


def deploy(side: Side) -> Results:
    """An earlier project has fetched the image. The first answer has passed through all five services."""
    side.deploy("earlier", {"front": app(PORT + 1)})
    for machine in side.machines:
        within(120, get, machine.address, PORT + 1, "/")
    time.sleep(5)
    chain = ["web", "api", "cache", "db"]
    with clients([(it.address, PORT, "/" + "/".join(chain)) for it in side.machines], PER_SECOND) as log:
        begun = time.monotonic()
        side.deploy("shop", {"front": app(PORT)} | {name: app() for name in chain})
        return {"first_answer_s": log.full_size(1, begun) - begun}


def shop(version: str, **deploy: object) -> Service:
    return {"front": app(PORT), "web": app(replicas=INSTANCES, **deploy) | {"healthcheck": HEALTH_CHECK, "environment": {"VERSION": version}}}


@contextmanager
def visited(side: Side, machines: list[Machine]) -> Iterator[Log]:
    """Deploys the shop, and visits it through these machines."""
    side.deploy("shop", shop("first"))
    for machine in side.machines:
        within(120, get, machine.address, PORT, "/web")
    with clients([(it.address, PORT, "/web") for it in machines], PER_SECOND) as log:
        log.full_size(INSTANCES, 0)
        time.sleep(5)
        yield log


def update(side: Side) -> Results:
    """First with each side's default policy, and then with the same. An update ends with the last answer of an old instance."""
    results: Results = {}
    policies: Service = {"update": {}, "same_policy": {"update_config": {"parallelism": 2, "order": "start-first"}}}
    with visited(side, side.machines) as log:
        for version, policy in policies.items():
            begun = time.monotonic()
            side.deploy("shop", shop(version, **policy))
            ended = log.full_size(INSTANCES, begun, version)
            log.until("the old instances to stop", lambda: all(it.text.startswith(version) for it in log.answered(time.monotonic() - 10)))
            ended = max(ended, *(it.ended for it in log.answered(begun) if not it.text.startswith(version)))
            results |= {f"{version}_s": ended - begun, f"{version}_failed": len(log.failed(begun))}
    return results


def power_cut(side: Side, of_leader: bool) -> Results:
    """The clients use the other two machines."""
    leader = side.leader()
    victim = leader if of_leader else next(it for it in side.machines if it is not leader)
    with visited(side, [it for it in side.machines if it is not victim]) as log:
        assert side.leader() is leader, "the leader has changed"
        cut = faults.cut_power(victim)
        # The victim may still answer while its link is deleted.
        dead = time.monotonic()
        full_size = log.full_size(INSTANCES, dead)
        log.until("the failures to end", lambda: not log.failed(time.monotonic() - 5))
    lost = log.instances(0).keys() - log.instances(dead).keys()
    assert lost, "the machine had no instance"
    return {"failed": len(log.failed(cut)), "full_size_s": full_size - cut, "lost_instances": len(lost)}


def disturbance(side: Side) -> Results:
    with visited(side, side.machines) as log:
        faults.disturb(side.machines)
        log.full_size(INSTANCES, time.monotonic())
    return {"false_failovers": len(log.instances(0)) - INSTANCES}


def names(machine: Machine) -> dict[int, str]:
    return {pid: Path(f"/proc/{pid}/comm").read_text().strip() for pid in machine.processes()}


def cpu_s(pid: int) -> float:
    """With the children that it has waited for. /proc has its own time only in ticks, which is too coarse."""
    children = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    return time.clock_gettime(~pid << 3 | 2) + sum(map(int, children)) / os.sysconf("SC_CLK_TCK")


def idle(side: Side) -> Results:
    """The mean of the three machines, for every process but the containers' own command. They have no health checks."""

    def is_running() -> None:
        count = sum(Counter(names(it).values())["tail"] for it in side.machines)
        assert count == IDLE_CONTAINERS * len(side.machines), f"{count} containers run"

    side.deploy("idle", {"idle": app(replicas=IDLE_CONTAINERS * len(side.machines)) | {"command": ["tail", "-f", "/dev/null"]}})
    within(300, is_running)
    time.sleep(SETTLE_S)
    # `sleep` belongs to the machine's first process.
    daemons = {pid: name for it in side.machines for pid, name in names(it).items() if name not in ("tail", "sleep")}
    before = {pid: cpu_s(pid) for pid in daemons}
    time.sleep(IDLE_S)
    totals: Counter[str] = Counter()
    for pid, name in daemons.items():
        kib = int(re.findall(r"^Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)[0])
        for quantity, value in ("memory_mib", kib / 1024), ("cpu_percent", (cpu_s(pid) - before[pid]) / IDLE_S * 100):
            totals.update({quantity: value, f"{quantity} of {name}": value})
    return {name: total / len(side.machines) for name, total in totals.items()}
