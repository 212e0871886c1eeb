"""A client for InfluxDB, and the name that the pipeline uses in all systems."""

import json
import os
import urllib.parse
import urllib.request
from typing import Any

NAME = "crimes_" + os.environ["RUN"][:8]
KAFKA = os.environ["KAFKA"]
PARTITIONS = 3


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


def is_synthetic() -> bool:
    return bool(select("SELECT * FROM synthetic LIMIT 1"))
