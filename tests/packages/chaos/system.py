"""What a driver provides for one system, and what it can use."""

import importlib
import json
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from typing import Any, Optional

from cluster import Cluster

MB = 1_000_000


class Unavailable(Exception):
    """The system or the cluster did not respond as required. The caller retries."""


class Ledger:
    """Numbers the writes, limits their rate, and records the acknowledged ones."""

    def __init__(self, mb_per_minute: int) -> None:
        self.acknowledged: dict[int, float] = {}
        self.bytes = 0
        self.closed = threading.Event()
        self.seconds_per_byte = 60 / (mb_per_minute * MB)
        self.last = 0
        self.due = 0.0

    def next(self, size: int) -> Optional[int]:
        """Waits until a write of `size` bytes is due and returns its unique number, or None if the client must exit."""
        if self.closed.wait(max(0.0, self.due - time.monotonic())):
            return None
        self.due = max(self.due, time.monotonic() - 1) + size * self.seconds_per_byte
        self.last += 1
        return self.last

    def acknowledge(self, number: int, size: int) -> None:
        self.acknowledged[number] = time.monotonic()
        self.bytes += size


@dataclass
class Pods:
    """What an operator may do with the pods of one type, besides `stop`, `start` and `restart`."""

    type: str
    # The option that sets their number, and its values in ascending order.
    option: str = ""
    counts: tuple[int, ...] = ()
    # Any of `add`, `remove`, `replace` and `promote`. The first two stay within `counts`.
    verbs: tuple[str, ...] = ()


class System:
    """A driver is `drivers/PACKAGE.py` with a subclass named `Driver`. The installation has the package's name."""

    options: list[str] = []
    # Settings for `package upgrade` that restart pods. They are applied in turn, so there must be at least two.
    upgrades: list[str] = []
    pods: list[Pods] = []
    agents = 3
    # Without replicas, `replace` accepts the loss of all earlier writes, after the checker has verified them.
    replicated = True
    mb_per_minute = 100
    # How many seconds a command, or settling, may take.
    timeout = 300

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.ports: dict[str, int] = {}

    def prepare(self) -> None:
        """Creates the tables or topics, once the empty system has settled."""

    def write(self, ledger: Ledger) -> None:
        """Runs one client session, until `ledger.next` returns None. After `Unavailable` it is called again."""
        raise NotImplementedError

    def read(self) -> set[int]:
        """Returns the numbers of the writes that the settled system has intact. After `Unavailable` it is called again."""
        raise NotImplementedError

    def may_discard_volume(self) -> bool:
        """Whether an operator's own checks allow `replace` now. By default the harness relies on proffer to refuse."""
        return True

    def library(self, requirement: str, module: str) -> Any:
        """Installs a client from PyPI for this run, and imports it."""
        directory = str(self.cluster.dir / "clients")
        self.output([sys.executable, "-m", "pip", "install", "--quiet", "--target", directory, *requirement.split()])
        sys.path.append(directory)
        return importlib.import_module(module)

    def query(self, *args: str) -> Any:
        """Returns the JSON output of a proffer command."""
        done = self.cluster.call("--json", *args)
        if done.returncode != 0:
            raise Unavailable(done.stderr.strip())
        return json.loads(done.stdout)

    def show(self) -> Any:
        return self.query("package", "show", self.name)

    def addresses(self, endpoint: str) -> list[tuple[str, int]]:
        """Resolves the pods' names again, but keeps the port that each had first, as a connection string does."""
        found = [(one["address"], self.ports.setdefault(one["dns"], one["port"])) for one in self.show()["endpoints"] if one["name"] == endpoint]
        if not found:
            raise Unavailable(f"there is no endpoint {endpoint}")
        return found

    def output(self, argv: list[str], env: Optional[dict[str, str]] = None) -> str:
        """Runs a client to its end."""
        done = subprocess.run(argv, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=self.timeout)
        if done.returncode != 0:
            raise Unavailable(done.stderr.strip())
        return done.stdout
