"""The client's thread, the measurement of its rate, and the checker."""

import threading
import time
from collections.abc import Callable
from typing import Any, TypeVar

from system import MB, Ledger, System, Unavailable

T = TypeVar("T")
STARTED = time.monotonic()


class Violation(Exception):
    """The run cannot continue."""


def log(text: str) -> None:
    print(f"{time.monotonic() - STARTED:6.1f}s {text}\n", end="")


def retry(what: str, timeout: float, attempt: Callable[[], T]) -> T:
    """Repeats `attempt` while it raises `Unavailable` or returns False."""
    deadline = time.monotonic() + timeout
    while True:
        cause = ""
        try:
            if (value := attempt()) is not False:
                return value
        except Unavailable as error:
            cause = f": {error}"
        if time.monotonic() > deadline:
            raise Violation(f"timed out waiting for {what}{cause}")
        time.sleep(0.5)


def is_healthy(detail: Any) -> bool:
    return bool(detail["settled"] and detail["pods"] and all(pod["state"] == "READY" for pod in detail["pods"]))


class Workload:
    def __init__(self, system: System) -> None:
        self.system = system
        self.ledger = Ledger(system.mb_per_minute)
        self.accepted: set[int] = set()
        self.lost: set[int] = set()
        self.error = "the client has reported no error"
        self.healthy_seconds = 0.0
        self.healthy_bytes = 0
        # Counts the starts and ends of commands and kills. A pod can restart between two samples of the status.
        self.disturbances = 0
        self.threads: list[threading.Thread] = []

    def start(self) -> None:
        self.ledger.closed.clear()
        self.threads = [threading.Thread(target=target, daemon=True) for target in (self.write, self.measure)]
        for thread in self.threads:
            thread.start()

    def stop(self) -> None:
        self.ledger.closed.set()
        for thread in self.threads:
            thread.join()

    def write(self) -> None:
        while not self.ledger.closed.is_set():
            try:
                self.system.write(self.ledger)
            except Unavailable as error:
                self.error = f"the client's last error is: {error}"
                self.ledger.closed.wait(1)

    def measure(self) -> None:
        before = None
        while not self.ledger.closed.wait(1):
            try:
                healthy = is_healthy(self.system.show())
            except Unavailable:
                healthy = False
            now = (self.disturbances, time.monotonic(), self.ledger.bytes) if healthy else None
            if before and now and before[0] == now[0]:
                self.healthy_seconds += now[1] - before[1]
                self.healthy_bytes += now[2] - before[2]
            before = now

    def await_write(self) -> None:
        before = self.ledger.bytes

        def has_written() -> bool:
            if not self.threads[0].is_alive():
                raise Violation("the driver's `write` has raised an exception")
            if self.ledger.bytes == before:
                raise Unavailable(self.error)
            return True

        retry("an acknowledged write", self.system.timeout, has_written)

    def check(self) -> None:
        """Stops the client, and records the acknowledged writes that are missing."""
        self.stop()
        present = retry("the read of all writes", self.system.timeout, self.system.read)
        lost = self.ledger.acknowledged.keys() - present - self.accepted - self.lost
        if lost:
            first, last = (self.ledger.acknowledged[number] - STARTED for number in (min(lost), max(lost)))
            log(f"LOST {len(lost)} writes that were acknowledged between {first:.1f}s and {last:.1f}s")
        self.lost |= lost

    def accept_loss(self) -> None:
        self.accepted |= self.ledger.acknowledged.keys() - self.lost

    def mb_per_healthy_minute(self) -> float:
        return round(self.healthy_bytes / MB * 60 / max(self.healthy_seconds, 1), 1)
