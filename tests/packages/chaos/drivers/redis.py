"""A redis-py pool adds each write to a set, and overwrites one of 64 large values in the same transaction."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from system import Ledger, Pods, System, Unavailable

SIZE = 64 * 1024


class Driver(System):
    options = ["fsync=always", "auth=true", "mem=512"]
    upgrades = ["mem=640", "mem=512"]
    pods = [Pods("server", verbs=("replace",))]
    agents = 2
    replicated = False
    password = ""

    def prepare(self) -> None:
        if not self.password:
            self.client, self.password = self.library("redis==8.2.1", "redis"), self.show()["secrets"]["password"]

    @contextmanager
    def pool(self) -> Iterator[Any]:
        try:
            with self.client.Redis(*self.addresses("redis")[0], password=self.password, socket_timeout=10) as pool:
                yield pool
        except self.client.RedisError as error:
            raise Unavailable(str(error)) from error

    def write(self, ledger: Ledger) -> None:
        with self.pool() as pool:
            while number := ledger.next(SIZE):
                pool.pipeline().set(f"large:{number % 64}", os.urandom(SIZE)).sadd("writes", number).execute()
                ledger.acknowledge(number, SIZE)

    def read(self) -> set[int]:
        with self.pool() as pool:
            intact = {slot for slot in range(64) if pool.strlen(f"large:{slot}") == SIZE}
            return {number for number in map(int, pool.smembers("writes")) if number % 64 in intact}
