"""Sends requests at a fixed rate, whether or not the earlier ones have been answered."""

import http.client
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Optional, TypeVar

TIMEOUT_S = 3
PATIENCE_S = 180
# A host, a port and a path, in which {} stands for the number of the request.
Target = tuple[str, int, str]
Found = TypeVar("Found")


def get(host: str, port: int, path: str) -> str:
    with closing(http.client.HTTPConnection(host, port, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read().decode()
    if response.status != 200:
        raise OSError(body)
    return body


@dataclass(frozen=True)
class Request:
    number: int
    sent: float
    ended: float
    has_failed: bool
    text: str


class Log:
    """The requests in the order in which they have ended."""

    def __init__(self) -> None:
        self.requests: list[Request] = []

    def send(self, number: int, target: Target) -> None:
        (host, port, path), sent = target, time.monotonic()
        try:
            has_failed, text = False, get(host, port, path.format(number))
        except (OSError, http.client.HTTPException) as error:
            has_failed, text = True, repr(error)
        self.requests.append(Request(number, sent, time.monotonic(), has_failed, text))

    def answered(self, since: float) -> list[Request]:
        return [it for it in self.requests if it.sent >= since and not it.has_failed]

    def failed(self, since: float) -> list[Request]:
        return [it for it in self.requests if it.ended >= since and it.has_failed]

    def instances(self, since: float, version: str = "") -> dict[str, float]:
        """The time of each instance's first answer."""
        return {it.text: it.ended for it in reversed(self.answered(since)) if it.text.startswith(version)}

    def until(self, what: str, find: Callable[[], Optional[Found]]) -> Found:
        deadline = time.monotonic() + PATIENCE_S
        while not (found := find()):
            assert time.monotonic() < deadline, f"gave up waiting for {what}; the last requests were {self.requests[-3:]}"
            time.sleep(0.2)
        return found

    def full_size(self, size: int, since: float, version: str = "") -> float:
        """Waits until so many instances have answered, and returns when the last one did."""
        return self.until(f"{size} instances", lambda: sorted(self.instances(since, version).values())[size - 1 :])[0]


@contextmanager
def clients(targets: list[Target], per_second: int) -> Iterator[Log]:
    """The targets take turns. The log is complete once this context has ended."""
    log, stop = Log(), threading.Event()

    def keep_sending() -> None:
        begun, threads = time.monotonic(), []
        for number, target in enumerate(itertools.cycle(targets)):
            if stop.wait(begun + number / per_second - time.monotonic()):
                break
            threads.append(threading.Thread(target=log.send, args=(number, target)))
            threads[-1].start()
        for thread in threads:
            thread.join()

    sender = threading.Thread(target=keep_sending)
    sender.start()
    try:
        yield log
    finally:
        stop.set()
        sender.join()
