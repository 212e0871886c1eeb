"""What runs and what is kept after each step of a seeded history."""

import json
import random
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from harness import FAILURES
from sides import Side, facts

POLICIES = {"default": None, "no": "no", "always": "always", "unless-stopped": "unless-stopped", "on-failure": "on-failure"}
PLACES = {"named-volume": "/named", "anonymous-volume": "/anonymous", "local-path": "/local", "container": "/srv", "tmpfs": "/memory"}
SIGNALS = {"exit": "USR1", "fail": "USR2", "crash": "HUP"}
KINDS = [*SIGNALS, *SIGNALS, "up", "restart", "edit", "down", "down-volumes"]
# Longer than either side's first delay before a restart.
SETTLE_SECONDS, LIMIT_SECONDS = 4, 60
Observations = dict[str, str]
Step = tuple[str, str]


def generate(seed: int, length: int) -> list[Step]:
    dice = random.Random(seed)
    return [(dice.choice(KINDS), dice.choice(list(POLICIES))) for _ in range(length)]


class History:
    def __init__(self, side: Side, directory: Path) -> None:
        self.side, self.dir = side, directory
        self.edits = dict.fromkeys(POLICIES, 0)
        # The last start that was seen of each running service, and the last mark that each service has written.
        self.starts: dict[str, str] = {}
        self.marks: dict[str, str] = {}
        directory.mkdir(parents=True)
        self.up()
        deadline = time.monotonic() + 3 * LIMIT_SECONDS
        while len(self.starts) < len(POLICIES):
            assert time.monotonic() < deadline, f"{side.name} has started only {list(self.starts)}"
            self.starts = {name: own["start"] for name, own in self.look().items()}

    def up(self) -> None:
        services = {
            name: {
                "image": "probe",
                "command": ["life"],
                "environment": {"EDIT": self.edits[name]},
                "volumes": [f"{name}:/named", "/anonymous", f"./{name}:/local"],
                "tmpfs": ["/memory"],
                **({"restart": policy} if policy else {}),
            }
            for name, policy in POLICIES.items()
        }
        (self.dir / "compose.yaml").write_text(json.dumps({"services": services, "volumes": dict.fromkeys(POLICIES)}))
        self.side.up(self.dir)

    def look(self) -> dict[str, dict[str, str]]:
        script = "test -s /dev/shm/start || exit 1; echo @start=$(cat /dev/shm/start)"
        script += "".join(f"; echo @{place}=$(cat {path}/mark 2>/dev/null)" for place, path in PLACES.items())
        running = {}
        for name in POLICIES:
            with suppress(*FAILURES):
                running[name] = facts(self.side.inside(self.dir, name, script))
        return running

    def act(self, number: int, kind: str, target: str) -> None:
        for name in self.starts:
            self.marks[name] = f"mark-{number}"
            self.side.inside(self.dir, name, "; ".join(f"echo mark-{number} >{path}/mark" for path in PLACES.values()))
        if kind in SIGNALS and target in self.starts:
            # The container's end can take the command with it.
            with suppress(*FAILURES):
                self.side.inside(self.dir, target, f"kill -{SIGNALS[kind]} 1")
        elif kind == "restart":
            self.side.restart(self.dir, target)
        elif kind not in SIGNALS:
            self.edits[target] += kind == "edit"
            if kind.startswith("down"):
                self.side.down(self.dir, volumes=kind == "down-volumes")
                assert not self.look(), f"{self.side.name} runs containers after `down`"
            self.up()

    def step(self, number: int, kind: str, target: str, is_expected: Callable[[Observations], bool]) -> Observations:
        """Waits until the result is the expected one, for a limited time."""
        self.act(number, kind, target)
        deadline, seen = time.monotonic() + LIMIT_SECONDS, {}
        while not seen or not (is_expected(seen) or time.monotonic() > deadline):
            time.sleep(SETTLE_SECONDS)
            running, seen = self.look(), {}
            for name in POLICIES:
                own = running.get(name, {})
                # A step changes a bystander only if it concerns the whole project.
                event = kind if name == target or kind.startswith("down") else "up" if kind in ("up", "edit") else "nothing"
                prefix = f"history/{'running' if name in self.starts else 'stopped'}/{name}/{event}"
                seen[f"{prefix}/runs"] = json.dumps(bool(own))
                if own:
                    seen[f"{prefix}/is-new"] = json.dumps(own["start"] != self.starts.get(name))
                    seen |= {f"{prefix}/keeps-{place}": json.dumps(own[place] == self.marks[name]) for place in PLACES}
        self.starts = {name: own["start"] for name, own in running.items()}
        return seen
