"""PostgreSQL with a synchronous standby on two machines, under proffer or Patroni. The writer is on the third."""

import json
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import faults
import sides
from clients import Log, clients, get
from harness import within
from machines import Machine
from services import PORT, Results

WRITES_PER_SECOND = 10
# The shortest that Patroni accepts is 20 s, and at least `loop_wait` and twice `retry_timeout`.
SHORTEST_TTL = {"ttl": 20, "loop_wait": 5, "retry_timeout": 7}


@dataclass(frozen=True)
class Pair:
    primary: Machine
    standby: Machine
    writer: Machine
    # How many addresses the writer has for the database.
    addresses: int

    @property
    def machines(self) -> list[Machine]:
        return [self.primary, self.standby, self.writer]


@contextmanager
def proffer(setup: sides.Setup, with_leader: bool) -> Iterator[Pair]:
    """`with_leader` puts the masters' leader on the primary's machine, instead of the writer's."""
    with sides.proffer(setup) as side:
        first = side.machines[0]

        def servers() -> list[Machine]:
            pods = sorted(side.call("package", "show", "postgresql")["pods"], key=lambda pod: not pod["leads"])
            assert [pod["data"] for pod in pods] == ["current"] * 2, pods
            return [machine for pod in pods for machine in side.machines if machine.name == pod["host"]]

        first.shell("proffer network create shop --role eng")
        first.shell("proffer package install postgresql --role eng --network shop --set servers=2 --set constraints=hostname:UNIQUE")
        primary, standby = within(180, servers)
        writer = next(it for it in side.machines if it not in (primary, standby))
        url = side.call("postgresql", "user", "create", "shop")["url"]
        side.deploy("shop", {"front": sides.app(PORT) | {"image": "postgres", "stop_signal": "SIGTERM", "environment": {"DATABASES": url}}})
        for machine, master in side.masters():
            if machine is (primary if with_leader else writer) and master["role"] != "leader":
                first.run("proffer", "master", "transfer", master["id"])
        yield Pair(primary, standby, writer, 1)


@contextmanager
def patroni(setup: sides.Setup, with_leader: bool, timing: dict[str, int]) -> Iterator[Pair]:
    """The writer tries both servers, so no load balancer adds to the pause. `with_leader` concerns etcd's leader."""
    with setup.engines() as machines:
        primary, standby, writer = machines

        def start(machine: Machine, name: str, *command: str, **environment: str) -> None:
            variables = (f"--env={key}={value}" for key, value in environment.items())
            words = ["docker", "run", "--network=host", "--user=postgres", f"--name={name}", *variables, "postgres", *command]
            machine.shell(f"setsid --fork {shlex.join(words)} > /var/log/{name}.log 2>&1")

        def has_roles(*roles: str) -> None:
            members = json.loads(get(primary.address, 8008, "/cluster"))["members"]
            assert tuple(it["role"] for it in members) == roles, members

        cluster = ",".join(f"{it.name}=http://{it.address}:2380" for it in machines)
        endpoints = ",".join(f"{it.address}:2379" for it in machines)
        for it in machines:
            urls = [f"--{flag}-client-urls=http://{it.address}:2379" for flag in ("listen", "advertise")]
            urls += [f"--{flag}-peer-urls=http://{it.address}:2380" for flag in ("listen", "initial-advertise")]
            start(it, "etcd", "etcd", f"--name={it.name}", "--data-dir=/var/lib/postgresql/data/etcd", f"--initial-cluster={cluster}", *urls)
        for it, roles in (primary, ["leader"]), (standby, ["leader", "sync_standby"]):
            settings = {
                "scope": "shop",
                "name": it.name,
                "etcd3": {"hosts": endpoints},
                "restapi": dict.fromkeys(["listen", "connect_address"], f"{it.address}:8008"),
                "bootstrap": {"dcs": {"synchronous_mode": True} | timing},
                "postgresql": dict.fromkeys(["listen", "connect_address"], f"{it.address}:5432") | {
                    "data_dir": "/var/lib/postgresql/data/patroni",
                    "parameters": {"unix_socket_directories": "/tmp"},
                    "authentication": {role: {"username": name, "password": "bench"} for role, name in (("superuser", "postgres"), ("replication", "replica"))},
                    "pg_hba": [f"host {database} all all scram-sha-256" for database in ("all", "replication")],
                },
            }
            start(it, "patroni", "python3", "-m", "patroni", PATRONI_CONFIGURATION=json.dumps(settings))
            within(180, has_roles, *roles)
        start(writer, "writer", "python3", "-c", sides.APP.replace("8080", str(PORT)), DATABASES=" ".join(f"postgresql://postgres:bench@{it.address}" for it in (primary, standby)))
        etcdctl = ["docker", "exec", "etcd", "etcdctl", f"--endpoints={endpoints}"]
        members = json.loads(writer.run(*etcdctl, "member", "list", "--write-out=json"))["members"]
        writer.run(*etcdctl, "move-leader", next(f"{it['ID']:x}" for it in members if it["name"] == (primary if with_leader else writer).name))
        yield Pair(primary, standby, writer, 2)


@contextmanager
def writing(pair: Pair) -> Iterator[Log]:
    """Afterwards, the database must have every row that was acknowledged."""
    within(120, get, pair.writer.address, PORT, "/write/0/-1")
    targets = [(pair.writer.address, PORT, f"/write/{number}/{{}}") for number in range(pair.addresses)]
    with clients(targets, WRITES_PER_SECOND * pair.addresses) as log:
        time.sleep(15)
        yield log
    rows: set[int] = set()
    for number in range(pair.addresses):
        with suppress(OSError):
            rows.update(json.loads(get(pair.writer.address, PORT, f"/rows/{number}")))
    lost = {it.number for it in log.answered(0)} - rows
    assert not lost, f"{len(lost)} acknowledged rows are lost"


def power_cut(pair: Pair) -> Results:
    """The pause is the longest time between two acknowledged writes."""
    with writing(pair) as log:
        faults.cut_power(pair.primary)
        log.full_size(2, 0)
        time.sleep(5)
    times = [it.ended for it in log.answered(0)]
    return {"pause_s": max(later - earlier for earlier, later in zip(times, times[1:]))}


def disturbance(pair: Pair) -> Results:
    with writing(pair) as log:
        faults.disturb(pair.machines)
        log.full_size(1, time.monotonic())
    return {"false_failovers": len(log.instances(0)) - 1}
