"""What happens to the machines of either side."""

import os
import random
import time

from machines import Machine

LOAD_S = 60
PAUSE_S = 3
# Longer than any side takes to replace a machine that it has given up.
AFTERMATH_S = 15


def cut_power(machine: Machine) -> float:
    """At a random phase of the heartbeats, the slowest of which is Patroni's. Returns the time."""
    time.sleep(random.uniform(0, 10))
    now = time.monotonic()
    machine.cut_power()
    return now


def disturb(machines: list[Machine]) -> None:
    """Keeps all CPUs of all machines busy, and then pauses one machine after the other. None has failed."""
    for machine in machines:
        for _ in os.sched_getaffinity(0):
            machine.shell(f"setsid --fork timeout {LOAD_S} sh -c 'while :; do :; done' > /dev/null 2>&1")
    time.sleep(LOAD_S)
    for machine in machines:
        machine.pause(PAUSE_S)
        time.sleep(AFTERMATH_S)
