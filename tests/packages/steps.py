"""Measures proffer's own part of an installation: for each pod, the time from when it is due until its task runs."""

import http.client
import json
import ssl
import threading
import time
from typing import Any

POLL = 0.1


class Steps:
    """Polls the REST API while it is entered.

    A pod is due at the start, or when the last pod before its launch became ready. Both ends are rounded outwards to a
    poll, so each result is an upper bound.
    """

    def __init__(self, env: dict[str, str], ca: str, names: list[str]) -> None:
        self.seconds: dict[str, float] = {}
        self.names = names
        self.headers = {"Authorization": "Bearer " + env["PROFFER_TOKEN"]}
        tls = ssl.create_default_context(cadata=ca)
        tls.check_hostname = False
        self.master = http.client.HTTPSConnection(env["PROFFER_MASTER"].split(",")[0], context=tls, timeout=30)
        self.done = threading.Event()
        self.thread = threading.Thread(target=self.watch)

    def __enter__(self) -> None:
        self.thread.start()

    def __exit__(self, *_: Any) -> None:
        self.done.set()
        self.thread.join()

    def pods(self, name: str) -> dict[str, Any]:
        self.master.request("GET", f"/proffer/v1/packages/{name}", headers=self.headers)
        return {f"{name}/{pod['name']}": pod for pod in json.load(self.master.getresponse()).get("pods", [])}

    def watch(self) -> None:
        ready: set[str] = set()
        due: dict[str, float] = {}
        last_ready = last_poll = time.monotonic()
        is_last = False
        while not is_last:
            is_last, asked = self.done.wait(POLL), time.monotonic()
            pods = {key: pod for name in self.names for key, pod in self.pods(name).items()}
            now_ready = {key for key, pod in pods.items() if pod["state"] == "READY"}
            # A pod that is launched and ready within one poll does not count for itself.
            if now_ready - ready and now_ready - ready <= due.keys():
                last_ready = last_poll
            for key, pod in pods.items():
                if pod["task"]:
                    due.setdefault(key, last_ready)
                if pod["task_state"] == "RUNNING":
                    self.seconds.setdefault(key, time.monotonic() - due[key])
            if now_ready - ready:
                last_ready = last_poll
            ready, last_poll = ready | now_ready, asked
