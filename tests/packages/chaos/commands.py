"""Random operator commands and kills."""

import contextlib
import json
import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Optional

from system import Pods, System, Unavailable
from workload import Workload, is_healthy, log, retry

# By exit code. After `interrupted`, the change continues in the cluster.
OUTCOMES = {0: "succeeded", 2: "refused", 3: "refused", 5: "unavailable", 6: "refused", 124: "interrupted"}
DAEMONS = {"kill_master": "masters", "kill_agent": "agents", "kill_services": "services"}
KILLS = ["kill_pod", *DAEMONS]


class Operator:
    """Sends one command at a time. A hurried one is left running in the cluster, and kills arrive from another thread."""

    def __init__(self, system: System, workload: Workload, source: str, seed: int) -> None:
        self.system, self.workload, self.source = system, workload, source
        self.cluster, self.name = system.cluster, system.name
        self.random = random.Random(seed)
        self.hurried = False
        self.upgrades = 0
        # What the operator still has to revert: stopped pods and drained agents.
        self.pending: list[Callable[[], Any]] = []
        self.commands: dict[str, Callable[[], Optional[str]]] = {
            "upgrade": self.upgrade,
            "rollback": self.rollback,
            "stop": self.stop,
            "restart": lambda: self.verb("restart", self.any_pod()),
            "reinstall": self.reinstall,
            "restore": self.restore,
            "drain": self.drain,
            "gone": self.gone,
            "move": self.move,
        }
        if any(pods.option for pods in system.pods):
            self.commands |= {"scale_up": partial(self.scale, 1), "scale_down": partial(self.scale, -1)}
        self.commands |= {verb: getattr(self, verb) for pods in system.pods for verb in pods.verbs}
        self.outcomes: dict[str, Counter[str]] = {kind: Counter() for kind in [*self.commands, "start", *KILLS]}

    def missing(self) -> list[str]:
        return [kind for kind, outcomes in self.outcomes.items() if not outcomes["succeeded"]]

    def step(self) -> None:
        """Prefers the kinds that have not succeeded, and waits for those."""
        missing = self.missing()
        kinds = self.random.sample(list(self.commands), len(self.commands))
        if self.random.random() < 0.85:
            kinds.sort(key=lambda kind: (0, self.outcomes[kind].total()) if kind in missing else (1, 0))
        kill = self.random.choice([kind for kind in KILLS if kind in missing] or [*KILLS, "kill_pod", "kill_pod"])
        killer = threading.Timer(self.random.uniform(0, 4), self.kill, [kill, self.random.randrange(1000)])
        kills, hurries, settles = (self.random.random() < chance for chance in (0.4, 0.6, 0.4))
        if kills:
            killer.start()
        for kind in kinds:
            self.hurried = hurries and kind not in missing
            if not self.hurried:
                self.revert()
            # None: the command does not apply in this state.
            if outcome := self.commands[kind]():
                self.record(kind, outcome)
                break
        if kills:
            killer.join()
        if settles or outcome == "refused":
            self.settle()
            time.sleep(4)

    def record(self, kind: str, outcome: str) -> None:
        self.outcomes[kind][outcome] += 1
        log(f"{kind}: {outcome}")

    def revert(self) -> None:
        while self.pending:
            self.pending.pop()()

    def settle(self, serves: bool = True) -> None:
        self.revert()

        def is_settled() -> bool:
            detail = self.system.show()
            for pod in detail["pods"]:
                if pod["state"] == "STOPPED":
                    self.start(pod)
            if not is_healthy(detail):
                raise Unavailable("; ".join(f"{pod['name']} {pod['state']} {pod['waiting']}" for pod in detail["pods"]))
            return True

        retry(f"{self.name} to settle", self.system.timeout, is_settled)
        if serves:
            self.workload.await_write()
        log("settled")

    def call(self, *args: str) -> str:
        log("$ proffer " + " ".join(args))
        self.workload.disturbances += 1
        done = self.cluster.call(*args)
        self.workload.disturbances += 1
        if done.returncode not in (0, 124):
            log(f"  exit code {done.returncode}: " + " ".join(done.stderr.split())[-300:])
        return OUTCOMES.get(done.returncode, "failed")

    def insist(self, *args: str, done: Callable[[], bool] = lambda: False) -> None:
        """Retries a step that a kill can interrupt. `done` detects a success whose response was lost."""
        retry(" ".join(args), self.system.timeout, lambda: done() or self.call(*args) == "succeeded")

    def change(self, *args: str) -> str:
        timeout = self.random.randint(1, 3) if self.hurried else self.system.timeout
        return self.call("package", *args, f"--timeout={timeout}s")

    def verb(self, verb: str, pod: Any, *flags: str) -> str:
        return self.change("pod", self.name, verb, pod["type"], str(pod["index"]), *flags)

    def query(self, *args: str) -> Any:
        return retry(" ".join(args), self.system.timeout, lambda: self.system.query(*args))

    def detail(self) -> Any:
        return self.query("package", "show", self.name)

    def pods(self, kind: str = "") -> list[Any]:
        return [pod for pod in self.detail()["pods"] if kind in ("", pod["type"]) and pod["state"] != "REMOVING"]

    def any_pod(self, verb: str = "") -> Any:
        kinds = [pods.type for pods in self.system.pods if not verb or verb in pods.verbs]
        return self.random.choice(self.pods(self.random.choice(kinds)))

    def next_count(self, candidates: list[Pods], direction: int) -> Optional[tuple[Pods, int, int]]:
        """Chooses a type that can grow or shrink, and returns its current and next count."""
        for pods in self.random.sample(candidates, len(candidates)):
            count = len(self.pods(pods.type))
            if further := [other for other in pods.counts[::direction] if (other - count) * direction > 0]:
                return pods, count, further[0]
        return None

    def set(self, setting: str) -> str:
        return self.change("upgrade", self.name, "--keep-version", "--yes", f"--set={setting}")

    def upgrade(self) -> str:
        self.upgrades += 1
        return self.set(self.system.upgrades[(self.upgrades - 1) % len(self.system.upgrades)])

    def rollback(self) -> str:
        outcome = self.change("rollback", self.name, "--yes")
        # A reinstall forgets the earlier releases, and further attempts would be refused too.
        if outcome == "refused" and "rollback" in self.missing():
            self.record("upgrade", self.upgrade())
        return outcome

    def scale(self, direction: int) -> Optional[str]:
        if not (chosen := self.next_count([pods for pods in self.system.pods if pods.option], direction)):
            return None
        pods, count, wanted = chosen
        value = self.detail()["options"]
        for key in pods.option.split("."):
            value = value[key]
        # After `add` or `remove` the option can have that value already, and only a change is applied.
        if value == wanted:
            self.set(f"{pods.option}={count}")
        return self.set(f"{pods.option}={wanted}")

    def add(self) -> Optional[str]:
        if not (chosen := self.next_count([pods for pods in self.system.pods if "add" in pods.verbs], 1)):
            return None
        taken = {pod["index"] for pod in self.pods(chosen[0].type)}
        pod = {"type": chosen[0].type, "index": self.random.choice(sorted({*range(len(taken) + 2)} - taken))}
        self.pending.append(partial(self.start, pod))
        return self.verb("add", pod)

    def disposal(self) -> list[str]:
        return self.random.choice([[], ["--delete-data", "--yes"]])

    def remove(self) -> Optional[str]:
        if not (chosen := self.next_count([pods for pods in self.system.pods if "remove" in pods.verbs], -1)):
            return None
        return self.verb("remove", self.random.choice(self.pods(chosen[0].type)), *self.disposal())

    def replace(self) -> Optional[str]:
        if self.system.replicated:
            if not self.system.may_discard_volume():
                return None
            return self.verb("replace", self.any_pod("replace"), *self.disposal())
        self.hurried = False
        self.settle()
        self.workload.check()
        outcome = self.verb("replace", self.any_pod("replace"), "--accept-data-loss", *self.disposal())
        if outcome != "refused":
            self.workload.accept_loss()
            self.settle(serves=False)
            retry("the schema", self.system.timeout, self.system.prepare)
        self.workload.start()
        return outcome

    def promote(self) -> Optional[str]:
        kinds = [pods.type for pods in self.system.pods if "promote" in pods.verbs]
        followers = [pod for pod in self.pods() if pod["type"] in kinds and not pod["leads"]]
        if len(followers) < 2 and all(len(self.pods(kind)) < 2 for kind in kinds):
            return None
        return self.verb("promote", self.random.choice(followers))

    def stop(self) -> str:
        pod = self.any_pod()
        self.pending.append(partial(self.start, pod))
        return self.verb("stop", pod)

    def start(self, pod: Any) -> None:
        """Waits only if no other pod is stopped, because this one may need it."""
        others = [other for other in self.pods() if (other["type"], other["index"]) != (pod["type"], pod["index"])]
        waits = not self.pending and all(other["state"] != "STOPPED" for other in others)
        args = ("package", "pod", self.name, "start", pod["type"], str(pod["index"]))
        self.record("start", self.call(*args, f"--timeout={self.system.timeout if waits else 1}s"))

    def reinstall(self) -> str:
        def state() -> str:
            return str(self.detail()["state"])

        self.change("uninstall", self.name, "--yes")
        self.insist("package", "uninstall", self.name, "--yes", done=lambda: state() == "UNINSTALLED")
        self.revert()
        options = [f"--set={option}" for option in self.random.choice([[], self.system.options])]
        outcomes: list[str] = []

        def install() -> bool:
            outcomes.append(self.change("install", self.source, "--yes", *options))
            return state() == "INSTALLED"

        retry("the installation", self.system.timeout, install)
        return outcomes[-1]

    def volume_states(self, volume: str) -> list[str]:
        return [one["state"] for one in self.query("volume", "list")["volumes"] if one["name"] == volume]

    def restore(self, outdated: bool = False) -> Optional[str]:
        """With `outdated`, the pod accepts writes after the backup, which loses them."""
        self.hurried = False
        self.revert()
        pod = self.any_pod()
        if not (volume := pod["volume"]):
            return None
        if (outcome := self.verb("stop", pod)) != "succeeded":
            return outcome
        if not any(other["volume"] == volume for other in self.pods()) or self.volume_states(volume) != ["READY"]:
            return "refused"
        backup = self.cluster.dir / "backup.tar"
        had_current_copy = not self.asks_for_choice(pod)
        self.insist("volume", "backup", volume, str(backup))
        if outdated:
            self.settle()
            self.verb("stop", pod)
        self.insist("volume", "destroy", volume, "--yes", done=lambda: self.volume_states(volume) in ([], ["DESTROYING"]))
        retry(f"the deletion of {volume}", self.system.timeout, lambda: not self.volume_states(volume))
        self.insist("volume", "restore", volume, str(backup), done=lambda: self.volume_states(volume) == ["READY"])
        backup.unlink()
        self.start(pod)
        # The destroyed volume was the only current copy, and only the operator knows that its backup is recent.
        if had_current_copy and self.asks_for_choice(pod):
            promote = ("package", "pod", self.name, "promote", pod["type"], str(pod["index"]), "--accept-data-loss")
            self.insist(*promote, done=lambda: not self.asks_for_choice(pod))
        return "succeeded"

    def asks_for_choice(self, pod: Any) -> bool:
        return any("pod is known to have all writes" in (other["waiting"] or "") for other in self.pods(pod["type"]))

    def move(self) -> Optional[str]:
        self.hurried = False
        self.settle()
        pod = self.any_pod()
        if not pod["volume"]:
            return None
        hosts = [f"agent-{number + 1}" for number in range(self.system.agents)]
        return self.call("volume", "move", pod["volume"], "--to", self.random.choice([host for host in hosts if host != pod["host"]]))

    def drain(self) -> Optional[str]:
        if not (agent := self.any_pod()["agent"]):
            return None
        self.pending.append(partial(self.reactivate, agent))
        if self.hurried:
            return "interrupted" if (outcome := self.call("agent", "drain", agent, *self.random.choice([[], ["--deadline=5s"]]))) == "succeeded" else outcome
        return self.call("agent", "drain", agent, "--deadline=10s", "--wait")

    def reactivate(self, agent: str) -> None:
        """An active agent refuses. It is active if the drain failed, was sent twice, or a response was lost."""
        outcomes = ("succeeded", "refused")
        retry(f"the reactivation of {agent}", self.system.timeout, lambda: self.call("agent", "reactivate", agent) in outcomes)

    def gone(self) -> Optional[str]:
        """A node loses power and is declared gone. It returns as a new agent, and its volumes are adopted."""
        self.hurried = False
        self.settle()
        pod = self.any_pod()
        if not pod["volume"]:
            return None
        agent, directory = pod["agent"], self.agent_directory(pod)
        index = int(directory.name.removeprefix("agent-")) - 1
        volumes = [one["name"] for one in self.query("volume", "list", "--agent", agent)["volumes"] if one["state"] == "READY"]

        def declare() -> bool:
            # `proffer dev` restarts the agent, after a pause that doubles each time.
            self.kill_daemon("agents", index)
            kill_containers(directory)
            return self.call("agent", "gone", agent, "--yes") == "succeeded" or "LOST" in self.volume_states(volumes[0])

        retry(f"the removal of {agent}", self.system.timeout, declare)
        for volume in volumes:
            retry(f"the return of {volume}", self.system.timeout, lambda: "UNCLAIMED" in self.volume_states(volume))
            self.insist("volume", "adopt", volume, done=lambda: self.volume_states(volume) == ["READY"])
        return "succeeded"

    def agent_directory(self, pod: Any) -> Path:
        files = self.cluster.dir.glob("cluster/agent-*/work/volumes/*/volume.json")
        return next(file.parents[3] for file in files if json.loads(file.read_text())["name"] == pod["volume"])

    def kill(self, kind: str, choice: int) -> None:
        self.workload.disturbances += 1
        killed = False
        if kind in DAEMONS:
            killed = self.kill_daemon(DAEMONS[kind], choice)
        elif volumes := [path for path in sorted(self.cluster.dir.glob("cluster/agent-*/work/volumes/*")) if containers(path)]:
            killed = kill_containers(volumes[choice % len(volumes)])
        self.record(kind, "succeeded" if killed else "unavailable")

    def kill_daemon(self, kind: str, choice: int) -> bool:
        daemons = json.loads((self.cluster.dir / "cluster/cluster.json").read_text())[kind]
        pid = daemons[choice % len(daemons)]["pid"]
        with contextlib.suppress(OSError):
            # The file still names a daemon that has just been killed.
            if str(self.cluster.dir) in Path(f"/proc/{pid}/cmdline").read_text():
                log(f"kill -9 {kind}[{choice % len(daemons)}]")
                os.kill(pid, signal.SIGKILL)
                return True
        return False


def containers(directory: Path) -> list[int]:
    """Returns the processes that have a volume below `directory` mounted."""
    found = []
    # The root of a mount is relative to its file system, so the path is matched from the cluster's unique directory on.
    parts = directory.parts
    wanted = "/".join(parts[len(parts) - parts[::-1].index("cluster") - 2 :]) + "/"
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            roots = (line.split()[3] for line in (process / "mountinfo").read_text().splitlines())
            if any(wanted in root and "/work/volumes/" in root and root.endswith("/data") for root in roots):
                found.append(int(process.name))
    return found


def kill_containers(directory: Path) -> bool:
    pids = containers(directory)
    if pids:
        log(f"kill -9 the containers of {directory.name}")
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return bool(pids)
