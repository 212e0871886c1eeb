"""A secured cluster of machines on one switch. Each is a set of namespaces with its own /etc, /var, /run and processes."""

import json
import os
import re
import signal
import subprocess
import time
import uuid
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from harness import PATH, run, within

NET = "10.79.0"
SWITCH = f"{NET}.254"
SERVICES = "/var/lib/proffer/master-services"
BOOT = """
mount -n -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=work /etc
mount -n --bind var /var
mount -n -t tmpfs -o mode=755 tmpfs /run
mkdir /run/proc /run/sys
# A user namespace may mount /proc only while one mount of it is entirely visible.
mount -t proc proc /run/proc
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
mount -t sysfs sysfs /run/sys
mount --move /sys/fs/cgroup /run/sys/fs/cgroup
umount -l /sys
mount --move /run/sys /sys
hostname "$0"
echo ready
while :; do sleep 1000 & wait; done
"""


class Machine:
    def __init__(self, number: int, work: Path, programs: Path) -> None:
        self.number, self.name, self.address = number, f"host-{number}", f"{NET}.{number}"
        self.dir, self.programs = work / self.name, programs
        identity = uuid.uuid4().hex
        for part in ("etc", "work", "var/log", f"var/{identity[:8]}"):
            (self.dir / part).mkdir(parents=True)
        # An agent names its cgroups after the real path of its work directory, and all machines share the host's cgroups.
        (self.dir / "var/lib").symlink_to(identity[:8])
        (self.dir / "etc/machine-id").write_text(f"{identity}\n")
        (self.dir / "etc/resolv.conf").write_text(f"nameserver {SWITCH}\n")
        self.boot()

    def boot(self) -> None:
        command = ["unshare", "--net", "--uts", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", BOOT, self.name]
        self.parent = subprocess.Popen(command, cwd=self.dir, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True)
        said = next(self.parent.stdout or iter([]), "")
        assert said == "ready\n", f"{self.name} does not boot: {said}"
        self.pid = int(run("pgrep", "--parent", self.parent.pid))
        run(*f"ip link add {self.name} up master switch type veth peer eth0 address 02:00:00:00:00:{self.number:02x} netns {self.pid}".split())
        self.shell(f"ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0; ip route add default via {SWITCH}")

    def cut_power(self) -> None:
        """Kills all its processes. Unlike a real power cut, it loses no write that has reached the kernel."""
        if self.parent.poll() is None:
            run("ip", "link", "delete", self.name)
            os.kill(self.pid, signal.SIGKILL)
            self.parent.wait(60)

    def processes(self) -> list[int]:
        """Those that its first process has started or adopted."""
        children = defaultdict(list)
        for line in run("ps", "-e", "-o", "pid=,ppid=").splitlines():
            pid, parent = map(int, line.split())
            children[parent].append(pid)
        found = [self.pid]
        for pid in found:
            found += children[pid]
        return found[1:]

    def pause(self, seconds: float) -> None:
        """As a hypervisor would, except that the packets of that time are lost."""
        processes = self.processes()

        def send(number: int) -> None:
            for pid in processes:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

        run("ip", "link", "set", self.name, "nomaster")
        send(signal.SIGSTOP)
        time.sleep(seconds)
        run("ip", "link", "set", self.name, "master", "switch")
        send(signal.SIGCONT)

    def run(self, *command: object) -> str:
        return run("nsenter", f"--target={self.pid}", "--mount", "--net", "--pid", "--uts", "env", f"PATH={self.programs}:{PATH}", *command)

    def shell(self, line: str) -> str:
        return self.run("sh", "-ec", line)

    def start_daemons(self) -> None:
        """As the systemd units would."""
        start = "setsid --fork proffer-{0} {1} >> /var/log/proffer/{0}.log 2>&1".format
        self.shell(start("agent", "--config /etc/proffer/agent.toml"))
        if (self.dir / "etc/proffer/master.toml").exists():
            self.shell(start("master", "--config /etc/proffer/master.toml"))
            self.shell(f"set -a; . {SERVICES}/masters.env; " + start("services", f"--token-file {SERVICES}/token"))

    def remove(self) -> None:
        """Its agent's cgroups would outlive it."""
        self.cut_power()
        if (self.dir / "etc/proffer/agent.toml").exists():
            self.boot()
            try:
                self.run("proffer-agent", "--clean-up")
            finally:
                self.cut_power()


def create_switch() -> None:
    run(*"ip link add switch address 02:00:00:00:00:fe up type bridge".split())
    run("ip", "address", "add", f"{SWITCH}/24", "dev", "switch")


@contextmanager
def three_machines(work: Path, programs: list[Path]) -> Iterator[list[Machine]]:
    """Each has its own directory of `programs` in PATH."""
    with ExitStack() as stack:
        machines = []
        for number, own in zip((1, 2, 3), programs, strict=True):
            machines.append(Machine(number, work, own))
            stack.callback(machines[-1].remove)
        yield machines


def install(machines: list[Machine], mirrors: list[str], is_redundant: bool) -> None:
    """Each machine gets an agent. Unless all have both, the first also gets the master, and the last the edge proxy."""
    first = machines[0]
    printed = first.run("proffer", "init", f"--advertise={first.address}:5050")
    for machine in machines[1:] if is_redundant else []:
        machine.run("proffer", "join", f"{first.address}:5050", re.findall(r"pfj_\w+", printed)[0], f"--advertise={machine.address}:5050")
    for machine in machines:
        token = re.findall(r"pfj_\w+", first.run("proffer", "auth", "join-token", "--agent"))[0]
        machine.run("proffer", "join", f"{first.address}:5050", token, *(["--edge"] if is_redundant or machine is machines[-1] else []))
        with (machine.dir / "etc/proffer/agent.toml").open("a") as settings:
            settings.write(f"image-mirrors = {json.dumps(mirrors)}\n")
    reboot(machines)


@contextmanager
def site(work: Path, programs: Path, mirrors: list[str]) -> Iterator[list[Machine]]:
    with three_machines(work, [programs] * 3) as machines:
        install(machines, mirrors, is_redundant=False)
        yield machines


def reboot(machines: list[Machine]) -> None:
    for step in (Machine.cut_power, Machine.boot, Machine.start_daemons):
        for machine in machines:
            step(machine)
    within(60, machines[0].run, "proffer", "service", "list")
