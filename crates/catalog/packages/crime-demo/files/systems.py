"""Clients for InfluxDB and Redis, and the names that the pipeline uses in them."""

import json
import os
import socket
import urllib.parse
import urllib.request
from collections import Counter
from typing import Any

NAME = "crimes_" + os.environ["RUN"][:8]
KAFKA = os.environ["KAFKA"]
PARTITIONS = 3
# Redis hashes: each row under its Kafka position, and the map cells of each batch.
ROWS, CELLS = NAME + ":rows", NAME + ":cells"


def influx(path: str, body: bytes = b"", **query: str) -> bytes:
    url = f"http://{os.environ['INFLUXDB']}/{path}?" + urllib.parse.urlencode({"db": NAME, **query})
    with urllib.request.urlopen(url, data=body, timeout=30) as response:
        return bytes(response.read())


def select(statement: str) -> list[dict[str, Any]]:
    result = json.loads(influx("query", q=statement, epoch="s"))["results"][0]
    if "error" in result and "database not found" not in result["error"]:
        raise OSError("InfluxDB: " + result["error"])
    return list(result.get("series", []))


def by_type() -> dict[str, int]:
    series = select('SELECT sum("count") FROM crimes GROUP BY "type"')
    return dict(sorted(((one["tags"]["type"], one["values"][0][1]) for one in series), key=lambda item: -item[1]))


def redis(*words: str) -> Any:
    host, port = os.environ["REDIS"].rsplit(":", 1)
    parts = [word.encode() for word in words]
    with socket.create_connection((host, int(port)), timeout=30) as server, server.makefile("rb") as reply:
        server.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts))

        def read() -> Any:
            line = reply.readline()
            if line[:1] == b":":
                return int(line[1:])
            if line[:1] == b"$":
                return reply.read(int(line[1:]) + 2)[:-2]
            if line[:1] == b"*":
                return [read() for _ in range(int(line[1:]))]
            raise OSError("Redis: " + (line.decode().strip("-\r\n") or "connection closed"))

        return read()


def cells() -> Counter[str]:
    """Rows per map cell, whose key is `LATITUDE,LONGITUDE` in hundredths of a degree."""
    total: Counter[str] = Counter()
    for batch in redis("HVALS", CELLS):
        total.update(json.loads(batch))
    return total
