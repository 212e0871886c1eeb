"""The event `encryption`. Unlike the machines of the other tests, these are certain to have the kernel's WireGuard."""

import re
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import events
from machine import Machine, check, cut_power, until
from workload import NETWORKS, Site, visit

ETH_P_ALL = 3


def visit_all(site: Site) -> None:
    for machine in site.machines.values():
        for name in NETWORKS:
            visit(machine, name, site.certificate, is_large=True)


def under_load(site: Site, action: Callable[[], object]) -> None:
    """No request is repeated, so each must succeed."""
    with ThreadPoolExecutor() as pool:
        acting = pool.submit(action)
        while not acting.done():
            visit_all(site)
        acting.result()


def readable_services(site: Site) -> set[str]:
    """Those whose requests cross the switch in cleartext. Visitors use HTTPS, so these are the proxies' requests."""
    found: set[bytes] = set()
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)) as capture, ThreadPoolExecutor() as pool:
        capture.settimeout(1)
        visits = pool.submit(visit_all, site)
        while not visits.done():
            with suppress(TimeoutError):
                found.update(re.findall(rb"host: (\w+)\.example\.com", capture.recv(1 << 16)))
        visits.result()
    return {name.decode() for name in found}


def tunnels(machine: Machine) -> list[str]:
    return re.findall(r"DEVTYPE=(wireguard|vxlan)", machine.run("cat /sys/class/net/*/uevent"))


def steps(site: Site) -> Iterator[str]:
    def expect(tunnel: str, readable: set[str]) -> None:
        found = {it.name: tunnels(it) for it in site.machines.values()}
        check(all(it == [tunnel] for it in found.values()), f"each machine must have only a {tunnel} link: {found}")
        seen = until("a capture", lambda: readable_services(site))
        check(seen == readable, f"the switch shows {seen} instead of {readable}")

    def restart_agents() -> None:
        for machine in site.machines.values():
            machine.run("systemctl restart proffer-agent")
        until("the site to settle", site.check_settled)

    expect("vxlan", {"shop", "bridge"})
    changes: dict[str, Callable[[], object]] = {
        "encryption switched on": lambda: site.insist(*"cluster set network-encryption true".split()),
        "keys rotated": lambda: site.insist("network", "rotate-keys"),
        "agents restarted": restart_agents,
    }
    for step, change in changes.items():
        under_load(site, change)
        yield step
        expect("wireguard", {"bridge"})
    # A machine's key does not survive its reboot.
    for victims in ([site.leader()], list(site.machines.values())):
        cut_power(victims)
        events.start(victims)
        yield f"power cut with encryption: {', '.join(it.name for it in victims)}"
        expect("wireguard", {"bridge"})
    under_load(site, lambda: site.insist(*"cluster set network-encryption false".split()))
    yield "encryption switched off"
    expect("vxlan", {"shop", "bridge"})
