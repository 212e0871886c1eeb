"""Measures proffer's own part of an installation: for each pod, the time from when it is due until its task runs."""

import http.client
import json
import ssl
import threading
import time
from typing import Any

POLL = 0.1


def is_in_hook(pod: dict[str, Any]) -> bool:
    return str(pod["waiting"]).endswith(" is running")


class Steps:
    """Polls the REST API while it is entered.

    A pod is due at the start of the command, or when a pod last passed its readiness check or finished a hook. Both ends are
    rounded outwards to a poll.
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
        seen: set[tuple[str, str]] = set()
        due: dict[str, float] = {}
        # When a pod last finished a part of its start, by package.
        progress: dict[str, float] = {}
        started = last_poll = time.monotonic()
        is_last = False
        while not is_last:
            is_last, asked = self.done.wait(POLL), time.monotonic()
            for name in self.names:
                pods = self.pods(name)
                # A hook starts once the readiness check passes.
                marks = {(key, pod["state"]) for key, pod in pods.items() if pod["state"] == "READY" or is_in_hook(pod)}
                if any(key in due for key, _ in marks - seen):
                    progress[name] = last_poll
                # The last package waits for those that it requires.
                since = progress.get(name) or max([started, *(progress.values() if name == self.names[-1] else [])])
                for key, pod in pods.items():
                    if pod["task"]:
                        due.setdefault(key, since)
                    if pod["task_state"] == "RUNNING":
                        self.seconds.setdefault(key, time.monotonic() - due[key])
                seen |= marks
            last_poll = asked
