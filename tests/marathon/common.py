"""What the scripts in this directory share. They take the master's URL, and read tokens from the environment."""

import json
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import requests

URL = sys.argv[1]
CA = os.environ.get("CA") or True
SMALL = {"cmd": "exec sleep 3600", "cpus": 0.01, "mem": 16}


def until(what: str, look: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 90
    while not (found := look()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return found


class Account:
    def __init__(self, variable: str) -> None:
        self.token = os.environ.get(variable, "")
        self.headers = {"Authorization": f"Bearer {self.token}"}

    def call(self, status: int, method: str, path: str, body: Any = None, **headers: str) -> requests.Response:
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        all_headers = {**self.headers, "Content-Type": "application/json", **headers}
        reply = requests.request(method, URL + path, data=data, headers=all_headers, verify=CA, timeout=60)
        assert reply.status_code == status, f"{method} {path}: {reply.status_code}, not {status}: {reply.text}"
        return reply

    def get(self, path: str) -> Any:
        return self.call(200, "GET", path).json()

    def deployed(self) -> None:
        until("all deployments", lambda: self.get("/v2/deployments") == [])

    def events(self) -> list[dict[str, Any]]:
        """A list that a thread appends the account's events to."""
        headers = {**self.headers, "Accept": "text/event-stream"}
        stream = requests.get(URL + "/v2/events", headers=headers, verify=CA, stream=True, timeout=60)
        events: list[dict[str, Any]] = []

        def read() -> None:
            lines = stream.iter_lines(chunk_size=None)
            events.extend(json.loads(line[5:]) for line in lines if line.startswith(b"data:"))

        threading.Thread(target=read, daemon=True).start()
        until("the stream's first event", lambda: events)
        return events
