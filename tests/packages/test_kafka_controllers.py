"""Kafka keeps its metadata while it grows to three controllers, its first one is replaced and added again, and it shrinks to one."""

import re

from cluster import Cluster, until

QUORUM = """KAFKA_HEAP_OPTS=-Xmx64m KAFKA_OPTS=-Dlog.level=ERROR /opt/kafka/bin/kafka-metadata-quorum.sh \
    --bootstrap-server "$HOST:$PORT_CLIENT" describe --replication"""
FORMATTED = ["test", "-e", "/var/lib/kafka/data/.proffer-once"]

with Cluster() as cluster:

    def voters() -> dict[str, str]:
        replicas = cluster.run("exec", cluster.pod("kafka", "broker-0")["task"], "--", "sh", "-c", QUORUM)
        return dict(re.findall(r"(?m)^(\d+)\s+(\S+).*(?:Leader|Follower)\s*$", replicas))

    cluster.install("kafka", "broker.count=1")
    cluster.run("kafka", "topic", "create", "one")
    cluster.run("package", "upgrade", "kafka", "--set=controller.count=3")
    before = voters()
    assert sorted(before) == ["3000", "3001", "3002"], before

    cluster.kill("kafka", "controller-0")
    cluster.run("kafka", "controller", "replace", "0", "--delete-data", "--yes")
    cluster.settle("kafka")
    after = voters()
    assert after["3000"] != before["3000"] and after == {**before, "3000": after["3000"]}, after
    # The majority now needs the new controller.
    cluster.run("package", "pod", "kafka", "stop", "controller", "1")
    cluster.run("kafka", "topic", "create", "two")
    cluster.run("package", "pod", "kafka", "start", "controller", "1")

    # An empty controller 0 founds no second quorum while the others are down.
    cluster.settle("kafka")
    cluster.run("package", "pod", "kafka", "remove", "controller", "0", "--delete-data", "--yes")
    cluster.run("package", "pod", "kafka", "stop", "controller", "1..2")
    cluster.run("package", "pod", "kafka", "add", "controller", "0")
    cluster.call("package", "pod", "kafka", "start", "controller", "0", "--timeout=1s")
    until("controller 0 to run", lambda: cluster.call("exec", cluster.pod("kafka", "controller-0")["task"] or "", "--", *FORMATTED).returncode == 0)
    cluster.run("package", "pod", "kafka", "start", "controller", "1..2")
    cluster.settle("kafka")
    cluster.run("package", "uninstall", "kafka", "--yes")
    cluster.run("package", "install", "kafka", "--yes", "--timeout=15m")
    after = voters()
    assert after == {**before, "3000": after["3000"]}, after

    cluster.run("package", "upgrade", "kafka", "--set=controller.count=1")
    assert voters() == {"3000": after["3000"]}
    cluster.run("kafka", "topic", "create", "three")
    assert cluster.run("kafka", "topic", "list") == "one\nthree\ntwo\n"
    cluster.uninstall("kafka")

    cluster.install("kafka", "controller.count=3", "broker.count=1")
    assert sorted(voters()) == ["3000", "3001", "3002"]
    cluster.uninstall("kafka")
