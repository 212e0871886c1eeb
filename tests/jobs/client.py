"""Creates, runs and stops jobs with the unmodified client of DC/OS. Its settings come from the environment."""

import collections
import collections.abc
import time
from collections.abc import Callable
from typing import Any

# Python 3.10 has removed the aliases that the client imports.
for name in ("Mapping", "MutableMapping"):
    setattr(collections, name, getattr(collections.abc, name))

from dcos import errors, metronome  # noqa: E402


def until(check: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 120
    while not (value := check()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)
    return value


def refusal(call: Callable[[], Any]) -> str:
    try:
        call()
    except errors.DCOSException as error:
        return str(error)
    raise AssertionError("it was accepted")


def history() -> Any:
    return client.get_job("prod.report", ["history"])["history"]


client = metronome.create_client()
assert client.get_about()["version"]
job: dict[str, Any] = {"id": "prod.report", "run": {"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0}}
assert client.add_job(job)["run"]["restart"] == {"policy": "NEVER"}
refusal(lambda: client.add_job(job))
assert "/run/cpus" in refusal(lambda: client.add_job({"id": "bad", "run": {"cmd": "true", "cpus": 0}}))

schedule = {"id": "nightly", "cron": "20 0 1 1 * 2090", "timezone": "America/Chicago"}
assert client.add_schedule("prod.report", schedule)["nextRunAt"] == "2090-01-01T06:20:00.000+0000"
client.update_schedule("prod.report", "nightly", {**schedule, "concurrencyPolicy": "FORBID"})

run = client.run_job("prod.report")
assert [one["id"] for one in until(lambda: history()["successfulFinishedRuns"])] == [run["id"]]

job["run"]["cmd"] = "sleep 3600"
client.update_job("prod.report", job)
assert client.get_schedule("prod.report", "nightly")["concurrencyPolicy"] == "FORBID"
run = client.run_job("prod.report")
until(lambda: [task["status"] for task in client.get_run("prod.report", run["id"])["tasks"]] == ["TASK_RUNNING"])
refusal(lambda: client.remove_job("prod.report"))
client.kill_run("prod.report", run["id"])
until(lambda: history()["failureCount"] == 1)
assert client.get_runs("prod.report") == []

client.remove_schedule("prod.report", "nightly")
assert client.get_schedules("prod.report") == []
client.run_job("prod.report")
client.remove_job("prod.report", force=True)
assert client.get_jobs(["activeRuns", "historySummary"]) == []
