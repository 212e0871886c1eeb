"""What the cases of cases.yaml see in their containers."""

import json
import os
import re
import shutil
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from harness import FAILURES, within
from sides import Proffer, Side, facts

HERE = Path(__file__).resolve().parent
Observations = dict[str, str]
LIMIT_SECONDS = 240


@dataclass
class Case:
    text: str

    def has(self, flag: str) -> bool:
        return f"{flag}: true" in self.text

    @property
    def services(self) -> list[str]:
        block = re.search(r"^services:\n((?: .*\n)+)", self.text, re.MULTILINE)
        assert block, self.text
        return re.findall(r"^  ([\w-]+):", block[1], re.MULTILINE)

    @property
    def name(self) -> str:
        return self.services[0]

    @property
    def probed(self) -> list[str]:
        return [name.replace("inactive", "included") for name in self.services]


def cases() -> list[Case]:
    return [Case(text) for text in (HERE / "cases.yaml").read_text().split("---\n")]


def project(directory: Path, chosen: list[Case]) -> Path:
    shutil.copytree(HERE / "files", directory)
    # Git keeps neither these modes nor owners.
    for path in directory.rglob("*"):
        path.chmod(0o755 if path.is_dir() or path.name == "script" else 0o644)
    os.chown(directory / "key", 999, 999)
    (directory / "key").chmod(0o600)
    host = Path.home() / f"host-{directory.parent.name}"
    host.mkdir(exist_ok=True)
    (host / "from-host").touch()
    (host / "from-host").chmod(0o644)
    for case in chosen:
        (directory / f"{case.name}.yaml").write_text(case.text)
    files = ":".join(f"{case.name}.yaml" for case in chosen)
    (directory / ".env").write_text((directory / "dotenv").read_text() + f"HOST_DIRECTORY={host}\nCOMPOSE_FILE={files}\n")
    return directory


def is_accepted(side: Side, case: Case, work: Path) -> bool:
    return not isinstance(side, Proffer) or side.convert(project(work / case.name / "inside", [case]))[0] is not None


def collect(side: Side, directory: Path, services: list[str], last: str, stopped: bool) -> Observations:
    """Reads each service's output until it has the fact `last`."""
    seen: dict[str, dict[str, str]] = {name: {} for name in services}
    deadline = time.monotonic() + (LIMIT_SECONDS / 10 if stopped else LIMIT_SECONDS)
    while (pending := [name for name, own in seen.items() if last not in own]) and time.monotonic() < deadline:
        time.sleep(3)
        seen.update({name: facts(side.logs(directory, name, stopped)) for name in pending})
    return {f"inside/{name}/{fact}": value for name, own in seen.items() for fact, value in own.items() if not stopped or fact == last}


def observe(side: Side, chosen: list[Case], work: Path) -> Observations:
    accepted = [case for case in chosen if is_accepted(side, case, work / f"{side.name}-alone")]
    seen = {f"accepted/{case.name}": json.dumps(case in accepted) for case in chosen}
    directory, services = project(work / side.name / "inside", accepted), [name for case in accepted for name in case.probed]
    side.up(directory)
    seen |= collect(side, directory, services, "done", stopped=False)
    for port in sorted({port for case in accepted for port in re.findall(r"\b180\d\d\b", case.text)}):
        with suppress(*FAILURES):
            seen[f"port/{port}"] = within(20, side.outside, "curl", "-fsS", "--noproxy", "*", "-m", "5", f"127.0.0.1:{port}").strip()
    side.stop(directory)
    seen |= collect(side, directory, [name for name in services if f"inside/{name}/done" in seen], "stop-signal", stopped=True)
    side.down(directory, volumes=False)
    return seen
