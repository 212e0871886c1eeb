"""ZooKeeper keeps a write that only one volume has, through a replacement and through the loss of the two other volumes."""

import json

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

    # The older task of another team would win an ordinary VIP.
    ports = [{"port": 0, "labels": {"VIP_0": "client.zookeeper:2181"}}]
    cluster.run("service", "add", "-", "--wait", text=json.dumps({"id": "/ads/zk", "cmd": "sleep 600", "cpus": 0.1, "portDefinitions": ports}))
    cluster.install("zookeeper")
    vip = cluster.json("package", "endpoints", "zookeeper")["endpoints"][0]["vip"]
    ask = f"exec 3<> /dev/tcp/{vip.replace(':', '/')}; echo srvr >&3; head -1 <&3"
    assert "Zookeeper version" in cluster.run("run", "--", "bash", "-c", ask)
    cluster.run("service", "remove", "/ads/zk", "--wait")
    cluster.run("zookeeper", "cli", "create", "/bird", "wren")
    cluster.answered("zookeeper")
    assert cluster.call("zookeeper", "cli", "get", "/fish").returncode == 1
    assert "durability" in cluster.call("package", "upgrade", "zookeeper", '--set=settings=["forceSync=no"]').stderr

    pod("stop", "2")
    cluster.run("zookeeper", "cli", "set", "/bird", "grey heron")
    assert cluster.json("package", "show", "zookeeper")["status"] == "RUNNING"
    pod("stop", "0")
    shown = cluster.json("package", "show", "zookeeper")
    assert shown["status"] == "WAITING" and "start server 0,2" in shown["waiting"], shown["waiting"]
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
