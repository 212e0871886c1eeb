"""Kafka grows from one broker to three, and then loses neither records nor offsets with its first broker."""

from cluster import Cluster


def lines(numbers: range) -> str:
    return "".join(f"{number}\n" for number in numbers)


with Cluster() as cluster:

    def consume(topic: str, count: int) -> str:
        return cluster.run("kafka", "topic", "consume", topic, "--group=readers", f"--count={count}")

    cluster.install("kafka")
    assert cluster.json("package", "show", "kafka")["status"] == "IDLE"
    cluster.run("kafka", "broker", "add", "0")
    assert cluster.run("kafka", "broker", "start", "0").count(cluster.addresses("kafka", "broker")[0]) == 1
    cluster.run("kafka", "topic", "create", "early")
    cluster.run("kafka", "topic", "produce", "early", text=lines(range(100)))
    assert consume("early", 40) == lines(range(40))
    cluster.answered("kafka")

    cluster.run("kafka", "broker", "add", "1..2")
    cluster.run("kafka", "broker", "start", "1..2")
    cluster.run("kafka", "topic", "create", "late")
    cluster.run("kafka", "topic", "produce", "late", text=lines(range(100)))
    assert consume("late", 60) == lines(range(60))
    cluster.kill("kafka", "broker-0")
    cluster.run("kafka", "broker", "stop", "0")
    assert consume("late", 40) == lines(range(60, 100))

    # `early` has its only replica on broker 0.
    cluster.kill("kafka", "controller-0")
    cluster.run("kafka", "broker", "remove", "0", "--delete-data")
    assert consume("early", 60) == lines(range(40, 100))
    cluster.run("kafka", "topic", "delete", "late")
    assert cluster.run("kafka", "topic", "list") == "early\n"
    cluster.uninstall("kafka")
