"""The stores for rows and map cells. Writing a batch again replaces it.

The Spark image has no client libraries, so these use the servers' protocols directly.
"""

import json
import os
import socket
import struct
import urllib.error
import urllib.parse
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, BinaryIO, Union

from systems import NAME

TIMEOUT = 30
# Each row is its position in Kafka and its JSON.
Rows = list[tuple[str, str]]


@contextmanager
def connect(addresses: list[str]) -> Iterator[Any]:
    """A stream to the first server that accepts a connection."""
    for address in addresses:
        host, port = address.rsplit(":", 1)
        try:
            server = socket.create_connection((host.strip("[]"), int(port)), TIMEOUT)
        except OSError:
            continue
        with server, server.makefile("rwb") as stream:
            yield stream
        return
    raise OSError("no connection to " + ", ".join(addresses))


class Redis:
    """Two hashes: the rows by position, and the cells by batch."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = addresses

    def call(self, *words: str) -> Any:
        parts = [word.encode() for word in words]
        with connect(self.addresses) as stream:
            stream.write(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts))
            stream.flush()
            return self.read(stream)

    def read(self, stream: BinaryIO) -> Any:
        line = stream.readline()
        if line[:1] == b":":
            return int(line[1:])
        if line[:1] == b"$":
            return stream.read(int(line[1:]) + 2)[:-2]
        if line[:1] == b"*":
            return [self.read(stream) for _ in range(int(line[1:]))]
        raise OSError("Redis: " + (line.decode().strip("-\r\n") or "connection closed"))

    def create(self) -> None:
        self.count()

    def clear(self) -> None:
        self.call("DEL", NAME + ":rows", NAME + ":cells")

    def write(self, batch: int, rows: Rows, cells: str) -> None:
        self.call("HSET", NAME + ":rows", *(word for row in rows for word in row))
        self.call("HSET", NAME + ":cells", str(batch), cells)

    def count(self) -> int:
        return int(self.call("HLEN", NAME + ":rows"))

    def cells(self) -> list[bytes]:
        return list(self.call("HVALS", NAME + ":cells"))


class Cassandra:
    """The tables `reports` and `cells`, with one partition per batch. Uses version 4 of the native protocol."""

    ERROR, STARTUP, QUERY, PREPARE, BATCH = 0, 1, 7, 9, 13
    QUORUM, UNLOGGED, RESULT_ROWS = 4, 1, 2
    ROWS_PER_REQUEST = 1000

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = addresses

    @staticmethod
    def sized(value: Union[str, bytes], size: str = ">i") -> bytes:
        data = value.encode() if isinstance(value, str) else value
        return struct.pack(size, len(data)) + data

    def call(self, stream: BinaryIO, opcode: int, body: bytes) -> bytes:
        stream.write(struct.pack(">BBhB", 4, 0, 0, opcode) + self.sized(body))
        stream.flush()
        header = stream.read(9)
        length = int.from_bytes(header[5:], "big")
        reply = stream.read(length)
        if len(header) + len(reply) < 9 + length:
            raise OSError("Cassandra: connection closed")
        if header[4] == self.ERROR:
            raise OSError("Cassandra: " + reply[6 : 6 + int.from_bytes(reply[4:6], "big")].decode())
        # Warnings precede the result.
        if header[1] & 8:
            count, reply = int.from_bytes(reply[:2], "big"), reply[2:]
            for _ in range(count):
                reply = reply[2 + int.from_bytes(reply[:2], "big") :]
        return reply

    @contextmanager
    def session(self) -> Iterator[BinaryIO]:
        with connect(self.addresses) as stream:
            self.call(stream, self.STARTUP, b"\0\1" + self.sized("CQL_VERSION", ">H") + self.sized("3.0.0", ">H"))
            yield stream

    def query(self, stream: BinaryIO, statement: str) -> list[bytes]:
        """The values of a result with one column."""
        skip_metadata = 2
        reply = self.call(stream, self.QUERY, self.sized(statement) + struct.pack(">HB", self.QUORUM, skip_metadata))
        values, at = [], 16
        while int.from_bytes(reply[:4], "big") == self.RESULT_ROWS and at < len(reply):
            end = at + 4 + int.from_bytes(reply[at : at + 4], "big")
            values.append(reply[at + 4 : end])
            at = end
        return values

    def insert(self, stream: BinaryIO, statement: str, rows: list[tuple[bytes, ...]]) -> None:
        reply = self.call(stream, self.PREPARE, self.sized(statement))
        prepared = b"\1" + reply[4 : 6 + int.from_bytes(reply[4:6], "big")]
        for start in range(0, len(rows), self.ROWS_PER_REQUEST):
            part = rows[start : start + self.ROWS_PER_REQUEST]
            body = b"".join(prepared + struct.pack(">H", len(row)) + b"".join(map(self.sized, row)) for row in part)
            self.call(stream, self.BATCH, struct.pack(">BH", self.UNLOGGED, len(part)) + body + struct.pack(">HB", self.QUORUM, 0))

    def create(self) -> None:
        replication = {"class": "SimpleStrategy", "replication_factor": min(3, len(self.addresses))}
        with self.session() as stream:
            self.query(stream, f"CREATE KEYSPACE IF NOT EXISTS {NAME} WITH replication = {replication}")
            columns = "batch_id int, position text, report text, PRIMARY KEY (batch_id, position)"
            self.query(stream, f"CREATE TABLE IF NOT EXISTS {NAME}.reports ({columns})")
            self.query(stream, f"CREATE TABLE IF NOT EXISTS {NAME}.cells (batch_id int PRIMARY KEY, cells text)")

    def clear(self) -> None:
        with self.session() as stream:
            for table in ("reports", "cells"):
                self.query(stream, f"TRUNCATE {NAME}.{table}")

    def write(self, batch: int, rows: Rows, cells: str) -> None:
        key = struct.pack(">i", batch)
        with self.session() as stream:
            values: list[tuple[bytes, ...]] = [(key, position.encode(), report.encode()) for position, report in rows]
            self.insert(stream, f"INSERT INTO {NAME}.reports (batch_id, position, report) VALUES (?, ?, ?)", values)
            self.insert(stream, f"INSERT INTO {NAME}.cells (batch_id, cells) VALUES (?, ?)", [(key, cells.encode())])

    def count(self) -> int:
        """One query per partition, because a count of a large table times out."""
        with self.session() as stream:
            batches = (int.from_bytes(key, "big") for key in self.query(stream, f"SELECT DISTINCT batch_id FROM {NAME}.reports"))
            counts = (self.query(stream, f"SELECT count(*) FROM {NAME}.reports WHERE batch_id = {batch}") for batch in batches)
            return sum(int.from_bytes(count, "big") for (count,) in counts)

    def cells(self) -> list[bytes]:
        with self.session() as stream:
            return self.query(stream, f"SELECT cells FROM {NAME}.cells")


class HDFS:
    """One file per batch in the directories `reports` and `cells`, through WebHDFS."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = addresses
        # By path and modification time, because the page polls.
        self.known_cells: dict[tuple[str, int], bytes] = {}

    def call(self, method: str, path: str, op: str, body: bytes = b"", **query: str) -> bytes:
        """Tries each NameNode, because the standby refuses."""
        parameters = urllib.parse.urlencode({"op": op, "user.name": "hadoop", **query})
        causes = []
        for address in self.addresses:
            try:
                request = urllib.request.Request(f"http://{address}/webhdfs/v1/{NAME}/{path}?{parameters}", method=method)
                with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
                    reply = bytes(response.read())
                if op == "CREATE":
                    request = urllib.request.Request(json.loads(reply)["Location"], body, method=method)
                    urllib.request.urlopen(request, timeout=TIMEOUT).close()
                return reply
            except OSError as error:
                causes.append(f"{address}: {error}")
        raise OSError("HDFS: " + "; ".join(causes))

    def put(self, path: str, text: str) -> None:
        """Readers never see a partial file."""
        self.call("PUT", "partial", "CREATE", text.encode(), overwrite="true", noredirect="true")
        self.call("PUT", "partial", "RENAME", destination=f"/{NAME}/{path}", renameoptions="OVERWRITE")

    def files(self, directory: str) -> list[tuple[str, int]]:
        files = json.loads(self.call("GET", directory, "LISTSTATUS"))["FileStatuses"]["FileStatus"]
        return [(f"{directory}/{file['pathSuffix']}", file["modificationTime"]) for file in files]

    def create(self) -> None:
        for directory in ("reports", "cells"):
            self.call("PUT", directory, "MKDIRS")

    def clear(self) -> None:
        self.call("DELETE", "", "DELETE", recursive="true")
        self.create()

    def write(self, batch: int, rows: Rows, cells: str) -> None:
        self.put(f"reports/{batch:08}.jsonl", "".join(report + "\n" for _, report in rows))
        self.put(f"cells/{batch:08}.json", cells)

    def count(self) -> int:
        return sum(self.call("GET", path, "OPEN").count(b"\n") for path, _ in self.files("reports"))

    def cells(self) -> list[bytes]:
        self.known_cells = {file: self.known_cells.get(file) or self.call("GET", file[0], "OPEN") for file in self.files("cells")}
        return list(self.known_cells.values())


def chosen() -> Union[Redis, Cassandra, HDFS]:
    kind = os.environ["STORE"]
    addresses = os.environ[kind.upper()]
    if not addresses:
        raise SystemExit(f"store={kind} needs the option use.{kind}; to have it set, install the demo again")
    stores: dict[str, Any] = {"redis": Redis, "cassandra": Cassandra, "hdfs": HDFS}
    return stores[kind](addresses.split(","))


store = chosen()


def cells() -> Counter[str]:
    """Rows per map cell, whose key is `LATITUDE,LONGITUDE` in hundredths of a degree."""
    total: Counter[str] = Counter()
    for batch in store.cells():
        total.update(json.loads(batch))
    return total
