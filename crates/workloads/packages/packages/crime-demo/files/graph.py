"""Serves the graph and the map, with data from InfluxDB and the store."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import stores
import systems

POLICY = "default-src 'none'; connect-src 'self'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:"


def data() -> dict[str, Any]:
    ends = [systems.select(f'SELECT {end}("count") FROM crimes') for end in ("first", "last")]
    lines, hours = {}, 1
    if all(ends):
        first, last = (series[0]["values"][0][0] for series in ends)
        hours = (last - first) // 3600 // 100 + 1
        series = systems.select(
            f"SELECT sum(\"count\") FROM crimes WHERE time >= {first}s AND time <= {last}s AND"
            f" (\"type\" = 'THEFT' OR \"type\" = 'ASSAULT') GROUP BY time({hours}h), \"type\" fill(0)"
        )
        lines = {one["tags"]["type"]: one["values"] for one in series}
    source = {"synthetic": systems.is_synthetic(), "store": type(stores.store).__name__}
    return {"lines": lines, "hours": hours, "types": systems.by_type(), "cells": stores.cells(), **source}


class Handler(BaseHTTPRequestHandler):
    timeout = 30

    def do_GET(self) -> None:
        status, kind, body = 404, "text/plain", "not found"
        if self.path == "/":
            status, kind, body = 200, "text/html", Path(__file__).with_name("index.html").read_text("utf-8")
        elif self.path == "/data":
            try:
                status, kind, body = 200, "application/json", json.dumps(data())
            except OSError as error:
                status, body = 503, str(error)
        self.send_response(status)
        self.send_header("Content-Type", kind + "; charset=utf-8")
        self.send_header("Content-Security-Policy", POLICY)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: Any) -> None:
        """The page polls, which would flood the log."""


ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT_HTTP"])), Handler).serve_forever()
