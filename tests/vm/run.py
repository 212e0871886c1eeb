"""Installs the release files on emulated machines. `cargo xtask site --vm` runs this, and documents the flags."""

import argparse
import fcntl
import os
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import encryption
import events
import manual
from machine import ADDRESSES, SHELL_PORT, Debian, Failed, Machine, check, cut_power, enter_private_network, local, until
from workload import Site, visit, web_service
from workstation import BUSYBOX, FILES, serve_downloads

# The upgrade is first, so that the others test the new version.
EVENTS = ["upgrade", "reboot", "late_disk", "full_disk", "power_cut", "encryption"]
PRECONDITIONS = """systemctl is-system-running --wait || { systemctl --failed; false; }
grep -q '^13' /etc/debian_version
test -e /sys/fs/cgroup/cgroup.controllers
grep -q '(enforce)' /sys/kernel/security/apparmor/profiles
nft list chain inet filter input | grep -q 'policy drop'
systemctl start var-lib-proffer.mount
! command -v cargo cc haproxy proffer"""


def package(files: Path, architecture: str) -> Path:
    found = list(files.glob(f"proffer_*_{architecture}.deb"))
    check(len(found) == 1, f"{files} must have one package for {architecture}, but has {len(found)}")
    return found[0]


def apt_install(name: str) -> str:
    return f"wget -q -O /tmp/p.deb {FILES}/{name}; apt-get update; apt-get install --yes --reinstall /tmp/p.deb; rm /tmp/p.deb"


def one_machine(machine: Machine) -> Iterator[str]:
    machine.write("web.json", web_service("web", "bridge", 1))
    for command in (events.INSTALL, "proffer init --edge", "proffer service add web.json --wait"):
        machine.run(command)
        yield command
    until("the service", lambda: visit(machine, "web"))
    yield "the service responds"
    yield "proffer doctor\n" + machine.run("proffer doctor")
    machine.run("echo 'profile proffer-test /busybox { }' | apparmor_parser --replace")
    machine.run(f"proffer run --image {BUSYBOX} -- /busybox ls /")
    machine.run("proffer service exec eng/web -- /busybox ls /")
    yield "the machine's AppArmor profiles do not attach to an image's programs"
    for daemon in events.DAEMONS.split():
        machine.run(f"cd /sys/fs/cgroup/{daemon}.service; test $(cat cpu.weight) -gt 100; test $(cat memory.low) -gt 0")
    yield "the daemons' CPU and memory are protected"


def three_machines(machines: dict[str, Machine], args: argparse.Namespace, dir: Path) -> Iterator[str]:
    install = apt_install("earlier.deb") if args.earlier else events.INSTALL
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda it: it.run(install), machines.values()))
    yield "installed"
    key, certificate = dir / "site.key", dir / "site.crt"
    machines["host-1"].write("site.pem", certificate.read_text() + key.read_text())
    manual.follow(machines)
    yield "followed docs/site.md"
    deb = package(args.files, "amd64")
    local("dpkg-deb", "--extract", args.earlier or deb, dir / "client")
    site = Site(machines, dir / "client/usr/bin/proffer", certificate)
    site.deploy()
    yield f"deployed; {site.verify()}"
    for name in (it for it in EVENTS if it in args.only):
        if name == "upgrade":
            local("dpkg-deb", "--extract", deb, dir / "client")
            steps = events.upgrade(site, events.INSTALL if args.earlier else apt_install(deb.name))
        elif name == "encryption":
            steps = encryption.steps(site)
        else:
            steps = getattr(events, name)(site)
        for step in steps:
            yield f"{step}; {site.verify()}"


def scenario(machines: dict[str, Machine], args: argparse.Namespace, dir: Path) -> Iterator[str]:
    # First, because a later certificate would not yet be valid by the machines' slow clocks.
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=*.example.com"
    local(*request.split(), "-keyout", dir / "site.key", "-out", dir / "site.crt")
    events.start(list(machines.values()))
    for machine in machines.values():
        machine.run(PRECONDITIONS)
    yield "booted " + machines["host-1"].run("uname -srm").strip()
    yield from one_machine(machines["host-1"]) if args.single else three_machines(machines, args, dir)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag in ("--files", "--work", "--images", "--earlier"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=flag in ("--files", "--work"))
    parser.add_argument("--single")
    parser.add_argument("--only", type=lambda text: text.split(","), default=EVENTS)
    parser.add_argument("--keep", action="store_true")
    args = parser.parse_args()
    check(set(args.only) <= set(EVENTS), f"with --vm, --only takes {', '.join(EVENTS)}")
    check(not args.earlier or args.earlier.is_file(), f"there is no file {args.earlier}")
    package(args.files, args.single or "amd64")
    return args


def main() -> bool:
    args = arguments()
    dir = args.work / (args.single or "site")
    args.work.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(dir.with_suffix(".lock"), os.O_CREAT), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Failed(f"another run uses {dir}") from None
    shutil.rmtree(dir, ignore_errors=True)
    dir.mkdir(mode=0o700)
    debian = Debian(args.work, args.single or "amd64")
    enter_private_network(dir)
    files = {it.name: it for it in args.files.iterdir()} | ({"earlier.deb": args.earlier} if args.earlier else {})
    serve_downloads(files, debian, args.images)
    machines = {name: Machine(name, debian, dir, manual.firewall()) for name in (["host-1"] if args.single else ADDRESSES)}
    began, passed = time.monotonic(), False
    try:
        try:
            for step in scenario(machines, args, dir):
                print(f"{time.monotonic() - began:5.0f} s  {step}")
            passed = True
        except Exception:
            traceback.print_exc()
        for machine in machines.values():
            with suppress(Failed, OSError):
                (machine.dir / "journal.log").write_text(machine.run("journalctl --no-pager"))
        print(f"{'passed' if passed else 'FAILED'}; the machines' consoles and journals are in {dir}")
        if args.keep:
            for name, machine in machines.items():
                print(f"{name}: nsenter --net --target {os.getpid()} socat -t 60 - TCP:{machine.address}:{SHELL_PORT}")
            signal.pause()
    finally:
        cut_power(list(machines.values()))
        for disk in dir.glob("*/*.img"):
            disk.unlink()
    return passed


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        sys.exit(0 if main() else 1)
    except Failed as error:
        sys.exit(str(error))
