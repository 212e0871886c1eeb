"""What happens to the site. Each event yields a description whenever the site is to recover and be verified."""

import re
from collections.abc import Iterator

from machine import Machine, check, cut_power, local, until
from workload import Site
from workstation import FILES

DAEMONS = "proffer-master proffer-services proffer-agent"
INSTALL = f"wget -q -O install.sh {FILES}/install.sh; sh install.sh {FILES}"
# `DBState` in pg_control, of a primary and of a standby.
SHUT_DOWN = (1, 2)


def start(machines: list[Machine]) -> None:
    for machine in machines:
        machine.power_on()
    for machine in machines:
        machine.await_shell()


def upgrade(site: Site, command: str) -> Iterator[str]:
    def tasks() -> set[str]:
        return {it["launch_id"] for it in site.show("ps --state RUNNING")["tasks"]}

    def daemons(machine: Machine) -> set[str]:
        return set(machine.run(f"systemctl show --value --property InvocationID {DAEMONS}").split())

    before = tasks()
    for machine in site.machines.values():
        earlier = daemons(machine)
        machine.run(command)
        until("its daemons to restart", lambda: check(len(daemons(machine) - earlier) == 3, machine.name))
        until("the site to settle", site.check_settled)
    site.insist("admin", "finish-upgrade")
    site.launch()
    yield "package upgrade"
    stopped = before - tasks()
    check(not stopped, f"the upgrade stopped {stopped}")


def reboot_server(site: Site, machine: Machine) -> None:
    control = machine.run("cd /var/lib/proffer; ls agent/volumes/*/data/pg/global/pg_control").strip()
    site.launch()
    machine.shut_down()
    disk, copy = machine.dir / "data.img", machine.dir / "pg_control"
    check("needs_recovery" not in local("dumpe2fs", "-h", disk), "the data disk was not unmounted")
    copy.unlink(missing_ok=True)
    local("debugfs", "-R", f'dump "{control}" "{copy}"', disk)
    start([machine])
    state = copy.read_bytes()[16]
    check(state in SHUT_DOWN, f"PostgreSQL on {machine.name} did not shut down cleanly: its state is {state}")


def reboot(site: Site) -> Iterator[str]:
    for role in ("primary", "standby"):
        machine = site.server(role == "primary")
        reboot_server(site, machine)
        yield f"reboot of the {role}, {machine.name}"


def late_disk(site: Site) -> Iterator[str]:
    # Only the first master could found another cluster.
    machine = site.machines["host-1"]
    machine.shut_down()
    machine.power_on(with_data_disk=False)
    machine.await_shell()

    def check_only_the_disk_is_awaited() -> None:
        jobs = machine.run("systemctl list-jobs --no-legend --full")
        check(all(unit.endswith(".device") for unit in re.findall(r"(\S+) +start +running", jobs)), jobs)

    until("the rest of the boot", check_only_the_disk_is_awaited)
    site.await_service(without=machine)
    hidden = machine.run("find /var/lib/proffer -type f")
    machine.attach_data_disk()
    check(not hidden, f"the daemons wrote under the mount point:\n{hidden}")
    yield f"late data disk on {machine.name}"


def full_disk(site: Site) -> Iterator[str]:
    machine = site.server(is_primary=True)
    machine.run("fallocate --length $(($(stat -f -c '%a * %S' /))) /filler || true")
    # Its data is on the other disk, so the machine must remain fully usable.
    fill = "sync; cat /dev/zero >>/filler || true; ! head -c 8192 /dev/zero >/filler-probe"
    machine.run(fill)
    site.launch()
    yield f"full root disk on {machine.name}"
    until("a full disk", lambda: machine.run(fill))
    reboot_server(site, machine)
    yield f"reboot of {machine.name} with its full root disk"
    machine.run("rm /filler*")


def power_cut(site: Site) -> Iterator[str]:
    lost_caches = 0
    for number, role in enumerate((["all", "leader", "primary", "standby"] * 3)[:10], 1):
        if role == "all":
            victims = list(site.machines.values())
        else:
            victims = [site.leader() if role == "leader" else site.server(role == "primary")]
        canary = f"/var/lib/proffer/unsynced-{number}"
        for machine in victims:
            machine.write(canary, "written")
        site.launch()
        cut_power(victims)
        # In the other rounds the machine returns during the failover.
        if role != "all" and number <= 4:
            site.await_service(without=victims[0])
        start(victims)
        yield f"power cut {number} ({role}): {', '.join(it.name for it in victims)}"
        lost_caches += sum(it.run(f"cat {canary} || true") != "written" for it in victims)
    check(lost_caches, "no power cut lost an unsynced file, so they prove nothing")
    print(f"an unsynced file was lost {lost_caches} times")
