"""Kafka keeps each replica on another machine, and serves after its only controller has moved."""

import re

from cluster import Cluster, until

with Cluster(agents=3, agent_flags=["--resources=cpus:2;mem:8GiB;disk:40GiB;ports:[31000-31999]"]) as cluster:

    def is_spread() -> bool:
        hosts = {str(pod["index"]): pod["host"] for pod in cluster.pods("kafka") if pod["type"] == "broker"}
        lists = re.findall(r"\tReplicas: (\S+)", cluster.run("kafka", "topic", "describe"))
        assert len(lists) > 12
        return all(sorted(hosts[broker] for broker in replicas.split(",")) == ["agent-1", "agent-2", "agent-3"] for replicas in lists)

    preview = cluster.json("package", "install", "kafka", "--set=broker.count=3", "--dry-run")["packages"][0]
    assert [pod["count"] for pod in preview["pods"]] == [3, 3]
    cluster.install("kafka", "broker.count=4", "controller.count=1", "broker.partitions=12")
    assert "controller-0 is the only controller" in cluster.run("package", "show", "kafka")
    cluster.run("kafka", "topic", "produce", "implicit", text="one\n")
    until("three machines for each partition", is_spread)

    for name in ("broker-3", "controller-0"):
        before = cluster.pod("kafka", name)
        cluster.run("volume", "move", before["volume"], "--to=agent-" + ("2" if before["host"] == "agent-1" else "1"))
        cluster.settle("kafka")
        assert cluster.pod("kafka", name)["ports"] == before["ports"]
        until("three machines for each partition", is_spread)
    assert cluster.run("kafka", "topic", "consume", "implicit", "--count=1") == "one\n"
    cluster.uninstall("kafka")
