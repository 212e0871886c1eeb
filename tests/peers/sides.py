"""A new cluster of proffer or of Docker Swarm on three machines, with default settings. Each machine has every role."""

import json
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import TARGET, within
from machines import Machine, install, three_machines

ENGINE = TARGET / "compose/engine"
APP = (Path(__file__).parent / "app.py").read_text()
IMAGES = {"docker.io/library/app": "probe", "docker.io/library/postgres": "patroni"}
PROGRAMS = ["proffer", "proffer-master", "proffer-agent", "proffer-executor", "proffer-services"]
ENGINE_PROGRAMS = ["bin/docker", "sbin/dockerd", "sbin/docker-proxy", "bin/docker-init", "bin/containerd", "bin/containerd-shim-runc-v2", "sbin/runc"]
# A service of a Compose file, or all of them by name.
Service = dict[str, Any]


def app(port: int = 0, **deploy: object) -> Service:
    """A service with a port runs on every machine, and is published there."""
    service: Service = {"image": "app", "command": ["python3", "-c", APP], "deploy": deploy}
    deploy["resources"] = {"reservations": {"cpus": "0.02", "memory": "32M"}}
    if port:
        deploy["mode"] = "global"
        service["ports"] = [{"target": 8080, "published": port, "mode": "host"}]
    return service


@dataclass(frozen=True)
class Setup:
    work: Path
    # The directory with proffer's programs.
    programs: Path
    mirrors: list[str]

    @contextmanager
    def machines(self, programs: list[Path]) -> Iterator[list[Machine]]:
        """Each gets a copy of the programs, because machines share no memory."""
        with tempfile.TemporaryDirectory(dir=self.work) as name:
            work = Path(name)
            work.chmod(0o755)
            copies = [work / f"bin-{number}" for number in range(3)]
            for copy in copies:
                copy.mkdir()
                for program in programs:
                    shutil.copy(program, copy)
            with three_machines(work, copies) as machines:
                try:
                    yield machines
                except Exception:
                    for machine in machines:
                        shutil.copytree(machine.dir / "var/log", TARGET / "peers/logs" / machine.name, dirs_exist_ok=True)
                    print(f"the daemons' logs are in {TARGET / 'peers/logs'}")
                    raise

    @contextmanager
    def engines(self) -> Iterator[list[Machine]]:
        """Machines that run Docker."""
        group = f"proffer-peers-{os.getpid()}"
        mirror = self.mirrors[0].partition("=")[2]
        # /var/lib is a link, which runc refuses.
        flags = f"--data-root=/var/docker --exec-opt=native.cgroupdriver=cgroupfs --cgroup-parent=/{group}"
        flags += f" --registry-mirror={mirror} --insecure-registry={mirror.removeprefix('http://')}"
        try:
            with self.machines([ENGINE / "usr" / name for name in ENGINE_PROGRAMS]) as machines:
                for machine in machines:
                    # It would create /opt/containerd on the host.
                    machine.shell(f"mount -n -t tmpfs tmpfs /opt; setsid --fork dockerd {flags} > /var/log/docker.log 2>&1")
                for machine in machines:
                    within(60, machine.run, "docker", "info")
                yield machines
        finally:
            for own in (*Path("/sys/fs/cgroup").glob(f"*/{group}"), Path("/sys/fs/cgroup") / group):
                for directory, _, _ in os.walk(own, topdown=False):
                    with suppress(OSError):
                        os.rmdir(directory)


def compose_file(machine: Machine, services: Service) -> Path:
    path = machine.dir / "compose.yaml"
    path.write_text(json.dumps({"services": services}).replace("$", "$$"))
    return path


class Proffer:
    def __init__(self, machines: list[Machine]) -> None:
        self.machines = machines

    def call(self, *args: object) -> Any:
        return json.loads(self.machines[0].run("proffer", "-o", "json", *args))

    def deploy(self, project: str, services: Service) -> None:
        self.machines[0].run("proffer", "service", "add", compose_file(self.machines[0], services), "--project", f"eng/{project}")

    def masters(self) -> list[tuple[Machine, dict[str, Any]]]:
        by_address = {f"{machine.address}:5050": machine for machine in self.machines}
        return [(by_address[master["addr"]], master) for master in self.call("master", "list")["masters"]]

    def leader(self) -> Machine:
        return next(machine for machine, master in self.masters() if master["role"] == "leader")


class Swarm:
    def __init__(self, machines: list[Machine]) -> None:
        self.machines = machines

    def deploy(self, project: str, services: Service) -> None:
        # Virtual addresses need IPVS, which not every kernel has.
        services = {name: service | {"deploy": service["deploy"] | {"endpoint_mode": "dnsrr"}} for name, service in services.items()}
        self.machines[0].run("docker", "stack", "deploy", "--detach=true", "--compose-file", compose_file(self.machines[0], services), project)

    def leader(self) -> Machine:
        listed = self.machines[0].run("docker", "node", "ls", "--format={{.Hostname}} {{.ManagerStatus}}")
        return next(machine for machine in self.machines if f"{machine.name} Leader" in listed)


Side = Proffer | Swarm


@contextmanager
def proffer(setup: Setup) -> Iterator[Proffer]:
    with setup.machines([setup.programs / name for name in PROGRAMS]) as machines:
        install(machines, setup.mirrors, is_redundant=True)
        side = Proffer(machines)
        assert [master["role"] for _, master in side.masters()].count("follower") == 2, side.masters()
        yield side


@contextmanager
def swarm(setup: Setup) -> Iterator[Swarm]:
    with setup.engines() as (first, *others):
        first.run("docker", "swarm", "init", f"--advertise-addr={first.address}")
        token = first.run("docker", "swarm", "join-token", "--quiet", "manager").strip()
        for machine in others:
            machine.run("docker", "swarm", "join", f"--advertise-addr={machine.address}", f"--token={token}", first.address)
        yield Swarm([first, *others])
