"""Kazoo creates a znode for each write. All data is in memory, so the same transaction overwrites one large znode."""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from system import Ledger, Pods, System, Unavailable

SIZE = 128 * 1024


class Driver(System):
    options = ["mem=768", "disk=8192"]
    upgrades = ['settings=["maxClientCnxns=100"]', 'settings=["maxClientCnxns=200"]']
    pods = [Pods("server", verbs=("replace",))]
    mb_per_minute = 70

    def prepare(self) -> None:
        self.kazoo = self.library("kazoo==2.11.0", "kazoo.client")
        logging.getLogger("kazoo").setLevel(logging.CRITICAL)
        with self.session(self.addresses("client")) as client:
            client.ensure_path("/writes")

    @contextmanager
    def session(self, servers: list[tuple[str, int]]) -> Iterator[Any]:
        client = self.kazoo.KazooClient(",".join(f"{host}:{port}" for host, port in servers))
        try:
            client.start()
            yield client
        except (self.kazoo.KazooException, client.handler.timeout_exception) as error:
            raise Unavailable(repr(error)) from error
        finally:
            client.stop()
            client.close()

    def write(self, ledger: Ledger) -> None:
        with self.session(self.addresses("client")) as client:
            while number := ledger.next(SIZE):
                transaction = client.transaction()
                transaction.create(f"/writes/{number}")
                transaction.set_data("/writes", os.urandom(SIZE))
                created, _ = transaction.commit_async().get(timeout=15)
                if isinstance(created, Exception):
                    raise created
                ledger.acknowledge(number, SIZE)

    def read(self) -> set[int]:
        """Each server answers from its own copy, so all must have a write."""
        copies = []
        for server in self.show()["endpoints"]:
            with self.session([(server["address"], server["port"])]) as client:
                client.sync("/")
                copies.append(set(map(int, client.get_children("/writes"))))
        return set.intersection(*copies)
