"""ZooKeeper keeps a write that only one volume has, through a replacement and through the loss of the two other volumes."""

from cluster import Cluster, until

with Cluster() as cluster:

    def pod(verb: str, *args: str) -> None:
        cluster.run("package", "pod", "zookeeper", verb, "server", *args)

    def bird() -> str:
        return cluster.run("zookeeper", "cli", "get", "/bird")

    def lacks_quorum() -> bool:
        server = cluster.pod("zookeeper", "server-2")
        assert server["state"] != "READY", "an empty server and an outdated one have formed a quorum"
        return "has not joined a quorum" in (server["waiting"] or "")

    cluster.install("zookeeper")
    cluster.run("zookeeper", "cli", "create", "/bird", "wren")
    cluster.answered("zookeeper")
    assert cluster.call("zookeeper", "cli", "get", "/fish").returncode == 1
    assert "durability" in cluster.call("package", "upgrade", "zookeeper", '--set=settings=["forceSync=no"]').stderr

    pod("stop", "2")
    cluster.run("zookeeper", "cli", "set", "/bird", "grey heron")
    pod("stop", "0")
    replace = ("zookeeper", "server", "replace", "1", "--delete-data", "--yes", "--timeout=1s")
    assert cluster.call(*replace).returncode == 6
    assert cluster.call(*replace, "--accept-data-loss").returncode == 124
    until("the empty server", lambda: "after_ready" in (cluster.pod("zookeeper", "server-1")["waiting"] or ""))
    cluster.call("package", "pod", "zookeeper", "start", "server", "2", "--timeout=1s")
    until("server 2 to give up", lacks_quorum)
    backup = str(cluster.dir / "backup.tar")
    cluster.run("volume", "backup", "services/zookeeper/server-0", backup)
    pod("start", "0")
    cluster.settle("zookeeper")
    cluster.kill("zookeeper", "server-0")
    cluster.settle("zookeeper")
    assert "grey heron\n" in bird()
    cluster.uninstall("zookeeper")

    for index in range(3):
        cluster.run("volume", "restore", f"services/zookeeper/server-{index}", backup)
    cluster.run("package", "install", "zookeeper", "--yes")
    assert "grey heron\n" in bird()
    cluster.uninstall("zookeeper")
