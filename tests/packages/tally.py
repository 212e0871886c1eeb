"""Runs and checks the Flink job `Tally`."""

import json
import re
from typing import Any

from cluster import Cluster, get, until
from java_jobs import FLINK, build

LABEL = "it's -a $job"


class Tally:
    def __init__(self, cluster: Cluster, mib: int) -> None:
        self.cluster, self.mib = cluster, mib
        self.jar = build(cluster.dir / "my tally.jar", "Tally", FLINK)
        self.count = 0

    def submit(self, *flags: str) -> str:
        flags = ("--class=Tally", "--conf=execution.checkpointing.interval=10s", *flags)
        return str(self.cluster.json("flink", "submit", *flags, self.jar, str(self.mib), LABEL)["id"])

    def rest(self, path: str) -> Any:
        for address in self.cluster.addresses("flink", "ui"):
            try:
                return json.loads(get(f"http://{address}{path}"))
            except OSError:
                continue
        return {}

    def running(self) -> list[str]:
        return [job["jid"] for job in self.rest("/jobs/overview").get("jobs", []) if job["state"] == "RUNNING"]

    def counts(self) -> list[int]:
        """From the files, because the agent of a TaskManager may be absent."""
        text = "".join(file.read_text(errors="replace") for file in self.cluster.dir.glob("cluster/agent-*/work/logs/*/stdout.*"))
        lines = re.findall(r"^tally\|(.*)\|(\d+)\|(\d+)\n", text, re.MULTILINE)
        assert "miscounted" not in text, "a record was lost or counted twice"
        self.starts = getattr(self, "starts", set()) | {line[:2] for line in lines}
        assert len(self.starts) <= 1 and all(label == LABEL for label, _ in self.starts), f"the job has started over: {self.starts}"
        return [int(line[2]) for line in lines]

    def check(self) -> Any:
        """Waits until the only job counts on and has a new checkpoint with all its state, and returns its checkpoints."""
        (job,) = until("the job", self.running)
        self.count = max([self.count, *self.counts()])
        until("more records", lambda: max(self.counts(), default=0) > self.count + 1)
        # One that is in progress may have begun before these records.
        counts = self.rest(f"/jobs/{job}/checkpoints").get("counts", {})
        first = counts.get("completed", 0) + counts.get("in_progress", 0)
        until("a checkpoint", lambda: self.rest(f"/jobs/{job}/checkpoints").get("counts", {}).get("completed", 0) > first)
        latest = self.rest(f"/jobs/{job}/checkpoints")["latest"]
        assert latest["completed"]["state_size"] > self.mib << 20, latest
        return {"job": job, **latest}
