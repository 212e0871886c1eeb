"""Unmodified Spark beside a service on a secured cluster, through the loss of the leader and of an agent.

Usage: test_spark.py PROFFER AGENT_FLAG SPARK_HOME DRIVER_JAR JOB_JAR, with tests/packages in PYTHONPATH
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster import Cluster, until

SPARK_HOME, DRIVER_JAR, JOB_JAR = sys.argv[3:6]
SERVICE = {"id": "/web", "cmd": "exec sleep 3600", "cpus": 0.1, "mem": 32, "portDefinitions": []}
# Spark 3.5, the last with a Mesos backend, does not start on Java 25.
JAVA_HOME = os.environ["SPARK_JAVA_HOME"]
SMALL_JVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
SETTINGS = {
    "dynamicAllocation.enabled": "true",
    "dynamicAllocation.maxExecutors": "2",
    "dynamicAllocation.executorIdleTimeout": "10s",
    "dynamicAllocation.shuffleTracking.enabled": "true",
    "dynamicAllocation.shuffleTracking.timeout": "10s",
    "driver.extraJavaOptions": SMALL_JVM,
    "driver.memory": "512m",
    "executor.extraJavaOptions": SMALL_JVM,
    "executorEnv.JAVA_HOME": JAVA_HOME,
    "executor.cores": "1",
    "executor.memory": "512m",
    "locality.wait": "0",
    "mesos.role": "spark",
    "shuffle.io.maxRetries": "0",
    # Executors on one node cannot read each other's sandboxes.
    "shuffle.readHostLocalDisk": "false",
    "ui.enabled": "false",
}


def running(cluster: Cluster, of_service: bool = False) -> dict[str, Any]:
    """The agent of each running executor, whose task ids are numbers, or of each other task."""
    tasks = [task for task in cluster.json("ps")["tasks"] if task["state"] == "RUNNING"]
    return {task["task_id"]: task["agent_id"] for task in tasks if task["task_id"].isdigit() != of_service}


def lose_agent(cluster: Cluster, agent: str, executor: str, home: Path) -> int:
    """Freezes the agent, which `proffer dev` would restart after a kill, and kills the executor. Returns the agent's pid."""
    # The address of `proffer dev`'s agent N ends in N.
    number = int(cluster.json("agent", "show", agent)["address"].rpartition(".")[2])
    daemons = json.loads((cluster.dir / "cluster/cluster.json").read_text())["agents"]
    pid = int(next(daemon["pid"] for daemon in daemons if daemon["id"] == number))
    os.kill(pid, signal.SIGSTOP)
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            command = (process / "cmdline").read_text()
            if str(home) in command and f"\0--executor-id\0{executor}\0" in command:
                os.kill(int(process.name), signal.SIGKILL)
    return pid


def check(cluster: Cluster, shared: Path, spark: "subprocess.Popen[bytes]", log: Path, service: dict[str, Any]) -> None:
    def wait(what: str, holds: Any) -> Any:
        def holds_in_time() -> Any:
            assert spark.poll() is None, f"Spark exited with {spark.returncode} before {what}"
            return holds()

        value = until(what, holds_in_time)
        print(f"seen: {what}")
        return value

    def logged(text: str) -> None:
        wait(f"`{text}`", lambda: text in log.read_text())

    logged("Starting task 7.0 in stage 0.0")
    executors = wait("two executors", lambda: len(now := running(cluster)) == 2 and now)
    leader = next(master["id"] for master in cluster.json("master", "list")["masters"] if master["role"] == "leader")
    cluster.crash("masters", leader - 1)
    logged("lost the subscription")
    (shared / "map").touch()

    logged("Starting task 7.0 in stage 1.0")
    assert running(cluster) == executors, "executors outlive the leader"
    victim, agent = next(pair for pair in executors.items() if pair[1] not in service.values())
    frozen = lose_agent(cluster, agent, victim, shared)
    try:
        wait("the removal of the silent agent", lambda: cluster.call("agent", "gone", "--yes", agent).returncode == 0)
        logged("Mesos agent lost")
        wait("a new executor", lambda: running(cluster).keys() - executors.keys())
    finally:
        os.kill(frozen, signal.SIGCONT)
    (shared / "reduce").touch()

    logged("result: ")
    sums = ", ".join(f"{key}={sum(range(key, 120_000, 10))}" for key in range(10))
    assert f"result: {{{sums}}}" in log.read_text(), "the result is wrong"
    assert "large: 120000" in log.read_text(), "the large result is incomplete"
    assert "in stage 0.1" in log.read_text(), "the lost map output is computed again"
    wait("the release of idle executors", lambda: not running(cluster))
    (shared / "exit").touch()
    assert spark.wait(120) == 0
    assert "ShuffleJob" not in [framework["name"] for framework in cluster.json("framework", "list")["frameworks"]]
    assert running(cluster, of_service=True) == service, "the service is undisturbed"


def main() -> None:
    # Containers see /opt, but neither home nor temporary directories.
    with tempfile.TemporaryDirectory(prefix="proffer-spark-", dir="/opt") as name, Cluster(3, 3) as cluster:
        shared, log = Path(name), cluster.dir / "spark.log"
        shared.chmod(0o755)
        home = shutil.copytree(SPARK_HOME, shared / "spark")
        cluster.run("service", "add", "-", "--wait", text=json.dumps(SERVICE))
        service = running(cluster, of_service=True)
        assert len(service) == 1, service
        token = cluster.json("auth", "token", "create", "spark", "--grant", "framework:spark")["token"]
        command = [f"{home}/bin/spark-submit", f"--master=mesos://{cluster.env['PROFFER_MASTER']}", "--class=ShuffleJob"]
        command += [f"--driver-class-path={DRIVER_JAR}", *(f"--conf=spark.{key}={value}" for key, value in SETTINGS.items())]
        env = {**os.environ, "PROFFER_TOKEN": token, "JAVA_HOME": JAVA_HOME, "SPARK_HOME": str(home), "SPARK_LOCAL_IP": "127.0.0.1"}
        with log.open("w") as out, subprocess.Popen([*command, JOB_JAR, name], env=env, stdout=out, stderr=out) as spark:
            try:
                check(cluster, shared, spark, log, service)
            except BaseException:
                print(log.read_text()[-30_000:])
                raise
            finally:
                spark.kill()


main()
