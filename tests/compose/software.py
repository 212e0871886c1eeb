"""Runs the projects wordpress, redmine and changedetection from their unchanged files, on a secured cluster of three machines.

A browser creates content, which must survive a redeployment and a reboot of all machines. Requires root, and the
packages that the browser tests install in target/browser.
"""

import json
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness import FAILURES, HERE, TARGET, arguments, checkout, isolate, require_projects, run, serve_dns, serve_images, within
from machines import SWITCH, Machine, create_switch, reboot, site

IMAGES = {
    "docker.io/library/mysql": "mysql",
    "docker.io/library/wordpress": "wordpress",
    "docker.io/library/redmine": "redmine",
    "ghcr.io/dgtlmoon/changedetection.io": "changedetection",
}
# The published port, whether it is on the loopback, and the services.
PROJECTS = {
    "wordpress": (8080, False, ["wordpress", "db"]),
    "redmine": (8080, False, ["redmine", "db"]),
    "changedetection": (5000, True, ["changedetection"]),
}
WAIT = ["--wait", "--timeout=5m"]


class Project:
    def __init__(self, directory: Path, machines: list[Machine], shots: Path) -> None:
        self.dir, self.name, self.machines, self.shots = directory, directory.name, machines, shots
        self.port, self.loopback, self.services = PROJECTS[self.name]
        self.former: set[str] = set()

    def service(self, *args: object) -> str:
        return self.machines[0].run("proffer", "service", *args)

    def new_tasks(self) -> list[dict[str, Any]]:
        tasks = [task for name in self.services for task in json.loads(self.service("show", "--json", f"{self.name}/{name}"))["tasks"]]
        assert [task["state"].lower() for task in tasks] == ["running"] * len(self.services), f"not all instances run: {tasks}"
        assert not self.former & {task["id"] for task in tasks}, "an instance was not replaced"
        return tasks

    def visit(self, stage: str, started: float) -> None:
        hosts = [task["host"] for task in within(180, self.new_tasks)]
        place, url = [], f"http://{self.machines[-1].address}:{self.port}"
        if self.loopback:
            node = next(machine for machine in self.machines if machine.name == hosts[0])
            place, url = ["nsenter", f"--target={node.pid}", "--net"], f"http://127.0.0.1:{self.port}"
        within(180, run, *place, "curl", "--fail", "--silent", "--show-error", "--max-time", "30", url)
        seconds = time.monotonic() - started
        for machine in self.machines if self.loopback else ():
            with socket.socket() as client:
                client.settimeout(2)
                assert client.connect_ex((machine.address, self.port)) != 0, f"{machine.name} opens a loopback port to other hosts"
        steps = ["create", "check"] if stage == "add" else ["check"]
        run(*place, "node", HERE / "content.mjs", self.name, url, self.shots / f"{self.name}-{stage}.png", *steps, cwd=TARGET / "browser")
        self.former = {task["id"] for task in self.new_tasks()}
        print(f"{self.name}: {stage}: answers after {seconds:.0f}s on {', '.join(hosts)}, and has the content")

    def test(self) -> bool:
        stages: dict[str, Callable[[], object]] = {
            "add": lambda: self.service("add", self.dir, *WAIT),
            "restart": lambda: self.service("restart", self.name, *WAIT),
            "reboot": lambda: reboot(self.machines),
        }
        try:
            for stage, action in stages.items():
                started = time.monotonic()
                action()
                self.visit(stage, started)
            return True
        except FAILURES as error:
            print(f"{self.name}: {stage}: FAILED: {error}")
            print(self.machines[0].shell(f"proffer service logs --tail=25 {self.name} 2>&1 || true"))
            return False
        finally:
            # The next project may publish the same port.
            with suppress(AssertionError):
                self.service("remove", "--recursive", "--force", self.name, *WAIT)


def main() -> bool:
    parser = arguments(__doc__)
    parser.add_argument("--shots", type=Path, default=TARGET / "compose/shots", help="the directory for screenshots")
    args = parser.parse_intermixed_args()
    args.names = args.names or list(PROJECTS)
    if set(args.names) - PROJECTS.keys():
        parser.error(f"choose from {', '.join(PROJECTS)}")
    if not (TARGET / "browser/node_modules").is_dir():
        parser.error("target/browser is missing; run the browser tests first")
    require_projects(args)
    work = isolate(args.isolated, IMAGES.values())
    create_switch()
    serve_dns(SWITCH, work)
    with site(work, Path(args.proffer).parent, serve_images(SWITCH, work, IMAGES)) as machines:
        results = [Project(checkout(args.dir / name, work), machines, args.shots.resolve()).test() for name in args.names]
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return all(results)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
