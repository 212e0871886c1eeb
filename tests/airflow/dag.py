"""Two tasks, of which the second writes the first one's result to the shared log directory."""

import os
from datetime import datetime
from pathlib import Path

from airflow.sdk import dag, task

# The provider ignores its setting `task_memory` for the tasks of a DAG.
RESOURCES = {"executor_config": {"mem_limit": "1g"}}


@task
def identify() -> str:
    return f"{os.environ['MESOS_TASK_ID']} {os.getuid()} {os.getgroups()}"


@task
def report(identity: str) -> None:
    Path("/logs/result").write_text(identity)


@dag(schedule="@once", start_date=datetime(2025, 1, 1), default_args=RESOURCES, is_paused_upon_creation=False)
def example() -> None:
    report(identify())


example()
