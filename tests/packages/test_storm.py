"""A topology counts every record of a Kafka topic at least once, through the loss of Nimbus and of the supervisors."""

import socket
import subprocess
import threading

from backups import back_up, restore
from cluster import PROFFER, Cluster, until
from java_jobs import build

GREETING = "it's 100%, [a+b] $HOME"
JACKSON = [f"com.fasterxml.jackson.core:jackson-{part}:2.19.2" for part in ("core", "databind", "annotations")]


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


with Cluster() as cluster:
    sent: list[int] = []
    counted: set[int] = set()
    finished = threading.Event()

    def produce() -> None:
        while not finished.wait(0.05):
            print(len(sent), file=producer.stdin, flush=True)
            sent.append(len(sent))

    def consume() -> None:
        for line in consumer.stdout or []:
            counted.add(int(line.split()[0]))

    def catch_up(more: int = 100) -> None:
        wanted = range(len(sent) + more)
        until(f"the counts of {len(wanted)} records", lambda: counted.issuperset(wanted))

    def pod(*args: str) -> None:
        cluster.run("package", "pod", "storm", *args, "--timeout=15m")

    def workers() -> list[int]:
        tasks = [one["task"] for one in cluster.pods("storm") if one["type"] == "supervisor" and one["task"]]
        return [int(cluster.call("exec", task, "--", "pgrep", "-cf", "storm.LogWriter").stdout) for task in tasks]

    cluster.install("kafka", "broker.count=1", "broker.mem=1024")
    for topic in ("records", "counts"):
        cluster.run("kafka", "topic", "create", topic, "--partitions=2")
    # Workers have to move without this timeout.
    cluster.install("storm", 'settings=["nimbus.task.launch.secs: 3600"]')
    included = ["org.apache.storm:storm-kafka-client:2.8.3", "org.apache.kafka:kafka-clients:3.9.0", "commons-lang:commons-lang:2.6", *JACKSON]
    jar = build(cluster.dir / "my count.jar", "Count", ["org.apache.storm:storm-client:2.8.3", "org.apache.storm:storm-shaded-deps:2.8.3"], included)
    task = cluster.pod("storm", "nimbus-0")["task"]
    submit = ("storm", "submit", "--conf=topology.workers=2", f"--conf=greeting={GREETING}", jar, "Count", *cluster.addresses("kafka", "broker"))
    cluster.run(*submit)
    cluster.answered("storm")
    again = cluster.call(*submit)
    assert again.returncode == 1 and "already exists" in again.stderr, again

    producer = subprocess.Popen([PROFFER, "kafka", "topic", "produce", "records"], env=cluster.env, stdin=subprocess.PIPE, text=True)
    consumer = subprocess.Popen([PROFFER, "kafka", "topic", "consume", "counts"], env=cluster.env, stdout=subprocess.PIPE, text=True)
    feeder = threading.Thread(target=produce, daemon=True)
    feeder.start()
    threading.Thread(target=consume, daemon=True).start()
    catch_up()
    assert workers() == [1, 1]
    logs = cluster.call("logs", cluster.pod("storm", "supervisor-0")["task"])
    assert any(":count-1-" in line and line.endswith(f" greeting: {GREETING}") for line in logs.stderr.splitlines())

    tasks = [one["task"] for one in cluster.pods("storm")]
    for command, why in [
        ("upgrade storm --set=supervisor.slots=4 --dry-run", "supervisor.mem=2304"),
        ("pod zookeeper stop server 1,2", "would stop storm"),
        ("uninstall zookeeper", "would stop storm"),
    ]:
        refused = cluster.call("package", *command.split())
        assert refused.returncode == 2 and why in refused.stderr, refused
    assert "client.zookeeper." in cluster.run("exec", task, "--", "cat", "/conf/storm.yaml")
    cluster.run("zookeeper", "server", "replace", "0", "--delete-data", "--yes")
    catch_up()
    assert [one["task"] for one in cluster.pods("storm")] == tasks
    # A worker in a crash loop also counts records, because each start reads the topic again.
    assert not any("Worker died" in cluster.call("logs", one).stderr for one in tasks)
    pod("restart", "supervisor", "1")
    slots = [(one["address"], port) for one in cluster.pods("storm") for name, port in one["ports"].items() if name.startswith("slot")]
    assert sum(listens(*slot) for slot in slots) == 2, "the restart returned before its worker listened again"
    assert sum(workers()) == 2
    catch_up()

    print("A supervisor stops only once its workers run elsewhere.")
    busy = cluster.pod("storm", f"supervisor-{workers().index(max(workers()))}")
    pod("stop", "supervisor", str(busy["index"]))
    assert sum(listens(*slot) for slot in slots) == 2 and workers() == [2]
    pod("start", "supervisor", str(busy["index"]))
    cluster.run("storm", "rebalance", "count", "-w", "0")
    until("a worker on each", lambda: workers() == [1, 1])
    catch_up()

    back_up(cluster, "storm")
    restore(cluster, "storm")
    cluster.kill("storm", "nimbus-0")
    pod("stop", "nimbus", "0")
    catch_up()
    # The workers hold the records since the last tick. One supervisor returns empty, and needs the jar from Nimbus's volume.
    cluster.kill("storm", "supervisor-0")
    pod("stop", "supervisor", "1")
    pod("start", "nimbus", "0")
    catch_up()
    until("both workers", lambda: workers() == [2])
    finished.set()
    feeder.join()
    producer.communicate()
    catch_up(0)
    consumer.terminate()
    print(f"all {len(sent)} records are counted")

    cluster.run("storm", "rebalance", "count", "-w", "0", "-n", "1")
    until("one worker", lambda: workers() == [1])
    assert "count " in cluster.run("storm", "list")
    pod("stop", "nimbus", "0")
    restart = cluster.call("package", "pod", "storm", "restart", "supervisor", "0")
    assert restart.returncode == 0 and "Nimbus did not answer" in restart.stderr, restart
    pod("start", "nimbus", "0")
    # Without the jar, Nimbus still has to lead.
    pod("replace", "nimbus", "0", "--accept-data-loss", "--delete-data", "--yes")
    cluster.settle("storm")
    cluster.run(*submit[:2], "--conf=topology.worker.childopts=-XX:+NoSuchOption", *submit[2:])
    upgrade = cluster.call("package", "upgrade", "storm", "--set=supervisor.mem=1600", "--yes")
    assert upgrade.returncode == 0 and "workers were still down" in upgrade.stderr and "did not answer" not in upgrade.stderr, upgrade
    cluster.run("storm", "kill", "count", "-w", "0")
    until("no topology", lambda: "No topologies" in cluster.run("storm", "list"))
    cluster.run("package", "uninstall", "zookeeper", "--yes")
    assert any("needs zookeeper" in warning for warning in cluster.json("package", "show", "storm")["warnings"])
    cluster.uninstall("storm", "zookeeper", "kafka")
