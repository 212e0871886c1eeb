"""A psycopg pool commits a row for each write, and overwrites one of 64 large values in the same transaction."""

import importlib
import logging
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from system import Ledger, Pods, System, Unavailable

SIZE = 256 * 1024
SCHEMA = """
create table if not exists writes (number bigint primary key);
create table if not exists large (slot int primary key, number bigint, value text);
alter table large alter value set storage external
"""
OVERWRITE = """insert into large values (%s, %s, %s)
    on conflict (slot) do update set number = excluded.number, value = excluded.value where large.number < excluded.number"""
READ = f"""
select w.number from writes w join large l on l.slot = w.number % 64 and l.number >= w.number
where l.slot in (select slot from large where length(value) = {SIZE} offset 0)
"""
# Only tasks can resolve the primary's name, so a service relays the client's connections to it.
RELAY = """
import asyncio, sys
async def copy(reader, writer):
    try:
        while data := await reader.read(1 << 18):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()
async def serve(reader, writer):
    try:
        far = await asyncio.open_connection(*sys.argv[2].split(":"))
        await asyncio.gather(copy(reader, far[1]), copy(far[0], writer))
    except OSError:
        writer.close()
async def main():
    await (await asyncio.start_server(serve, "127.0.0.1", sys.argv[1], reuse_port=True)).serve_forever()
asyncio.run(main())
"""


class Driver(System):
    options = ["servers=2"]
    upgrades = ["mem=640", "mem=512"]
    pods = [Pods("server", "servers", (1, 2), ("add", "remove", "replace", "promote"))]
    pool: Any = None

    def may_discard_volume(self) -> bool:
        # Replacing the only server is a request for an empty database.
        return sum(pod["state"] != "REMOVING" for pod in self.show()["pods"]) > 1

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        try:
            with self.pool.connection(timeout=5) as connection:
                yield connection
        except importlib.import_module("psycopg").Error as error:
            raise Unavailable(str(error)) from error

    def prepare(self) -> None:
        if not self.pool:
            self.client, detail = self.library("psycopg[binary]==3.3.11 psycopg-pool==3.3.4", "psycopg_pool"), self.show()
            logging.getLogger("psycopg.pool").setLevel(logging.ERROR)
            with socket.create_server(("127.0.0.1", 0)) as probe:
                port = str(probe.getsockname()[1])
            relay = ["/usr/bin/python3", "-c", RELAY, port, detail["endpoints"][0]["leader_vip"]]
            self.cluster.run("service", "run", "relay", "--instances=2", "--wait", "--", *relay)
            url = f"postgresql://postgres:{detail['secrets']['password']}@127.0.0.1:{port}/?connect_timeout=5&options=-cstatement_timeout%3D10s"
            self.pool = self.client.ConnectionPool(url, min_size=4, reconnect_timeout=5, open=True)
        with self.transaction() as connection:
            connection.execute(SCHEMA)

    def write(self, ledger: Ledger) -> None:
        while number := ledger.next(SIZE):
            with self.transaction() as connection:
                connection.execute("insert into writes values (%s)", [number])
                connection.execute(OVERWRITE, [number % 64, number, os.urandom(SIZE // 2).hex()])
            ledger.acknowledge(number, SIZE)

    def read(self) -> set[int]:
        with self.transaction() as connection:
            return {number for (number,) in connection.execute(READ)}
