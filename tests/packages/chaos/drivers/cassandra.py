"""Cassandra's Python driver inserts a row for each write, at QUORUM, into a keyspace with three replicas."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from system import Ledger, Pods, System, Unavailable

SIZE = 256 * 1024
# The large values overwrite each other, so that a new node does not have to copy them all.
SLOTS = 256
SCHEMA = [
    "CREATE KEYSPACE IF NOT EXISTS chaos WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
    "CREATE TABLE IF NOT EXISTS chaos.writes (slot int, number int, value blob STATIC, PRIMARY KEY (slot, number))",
]


class Driver(System):
    options = ["nodes=3"]
    upgrades = ["heap=544", "heap=512"]
    pods = [Pods("node", "nodes", (3, 4), ("add", "remove", "replace"))]
    mb_per_minute = 70
    timeout = 900

    @contextmanager
    def session(self) -> Iterator[Any]:
        nodes = self.client.Cluster(self.addresses("cql"), protocol_version=4, schema_metadata_enabled=False)
        try:
            session = nodes.connect()
            session.default_consistency_level = self.client.ConsistencyLevel.QUORUM
            yield session
        # The driver's errors have no common base class.
        except Exception as error:
            raise Unavailable(repr(error)) from error
        finally:
            nodes.shutdown()

    def prepare(self) -> None:
        self.client = self.library("cassandra-driver==3.30.1", "cassandra.cluster")
        with self.session() as session:
            for statement in SCHEMA:
                session.execute(statement, timeout=60)

    def write(self, ledger: Ledger) -> None:
        with self.session() as session:
            insert = session.prepare("INSERT INTO chaos.writes (slot, number, value) VALUES (?, ?, ?)")
            while number := ledger.next(SIZE):
                session.execute(insert, (number % SLOTS, number, os.urandom(SIZE)))
                ledger.acknowledge(number, SIZE)

    def read(self) -> set[int]:
        with self.session() as session:
            rows = (session.execute("SELECT number FROM chaos.writes WHERE slot = %s", [slot]) for slot in range(SLOTS))
            return {row.number for partition in rows for row in partition}
