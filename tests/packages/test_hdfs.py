"""HDFS loses nothing through a failover, the removal of a DataNode, the replacement of each kind of node, a restore and a reinstall."""

import json
import time

from backups import back_up, each_type
from cluster import Cluster, get, until

TEXT = "".join(f"line {number}\n" for number in range(100_000))

with Cluster() as cluster:
    cluster.install("hdfs", 'settings=["dfs.blocksize=32m"]')
    file = cluster.dir / "lines.txt"
    file.write_text(TEXT)
    cluster.run("hdfs", "put", str(file), "/first")
    assert cluster.run("hdfs", "dfs", "-cat", "/first") == TEXT
    cluster.answered("hdfs")
    config = cluster.run("hdfs", "dns-config")
    assert config.count(".hdfs.marathon.mesos:") == 4, config

    assert cluster.run("hdfs", "dfs", "-stat", "%o", "/first") == f"{32 << 20}\n"
    report = cluster.run("hdfs", "dfsadmin", "-report")
    assert round(int(report.split()[2]) / 2**30) == 12 and "Rack: /agent-1" in report and "Rack: /agent-2" in report, report

    lost = next(pod for pod in cluster.pods("hdfs") if pod["leads"])
    with cluster.silence(lost["host"]):
        until("a failover", lambda: any(pod["leads"] and pod["name"] != lost["name"] for pod in cluster.pods("hdfs")))
        cluster.run("hdfs", "dfs", "-put", "-", "/meanwhile", text=TEXT)
    cluster.settle("hdfs")
    assert cluster.run("hdfs", "dfs", "-cat", "/meanwhile") == TEXT

    active = next(pod["name"] for pod in cluster.pods("hdfs") if pod["leads"])
    killed = time.monotonic()
    cluster.kill("hdfs", active)
    cluster.run("hdfs", "dfs", "-put", "-", "/second", text=TEXT)
    print(json.dumps({"package": "hdfs", "kill_to_next_write_s": round(time.monotonic() - killed, 1)}))
    cluster.settle("hdfs")
    assert not cluster.pod("hdfs", active)["leads"]

    cluster.kill("hdfs", "journal-0")
    cluster.kill("hdfs", "data-0")
    cluster.run("package", "pod", "hdfs", "stop", "data", "0")
    assert cluster.run("hdfs", "dfs", "-cat", "/first", "/second") == TEXT * 2
    assert "is HEALTHY" in cluster.run("hdfs", "fsck", "/")
    assert cluster.run("hdfs", "dfs", "-stat", "%r", "/first") == "2\n", "the option data.replication"

    def pod(*args: str) -> None:
        cluster.run("package", "pod", "hdfs", *args, "--yes", "--timeout=15m")
        cluster.settle("hdfs")

    def safe_mode() -> str:
        leader = next(one for one in cluster.pods("hdfs") if one["leads"])
        return get(f"http://{leader['address']}:{leader['ports']['http']}/jmx?get=Hadoop:service=NameNode,name=NameNodeInfo::Safemode")

    pod("start", "data", "0")
    # Two restored DataNodes have every block, but the third may have blocks whose IDs a new file would get.
    back_up(cluster, "hdfs")
    each_type(cluster, "hdfs", "stop", "--yes", "--timeout=5m")
    cluster.run("backup", "restore", "hdfs", "--overwrite")
    for kind, indices in [("journal", "0,1,2"), ("name", "0,1"), ("data", "0,1")]:
        cluster.call("package", "pod", "hdfs", "start", kind, indices, "--timeout=1s")
    until("an active NameNode", lambda: any(one["leads"] for one in cluster.pods("hdfs")))
    until("safe mode to wait for the third DataNode", lambda: "needs an additional 1 live datanodes" in safe_mode())
    pod("start", "data", "2")
    assert cluster.run("hdfs", "dfs", "-cat", "/first", "/second") == TEXT * 2

    # Small blocks with one replica each, so that every DataNode has some.
    cluster.run("hdfs", "dfs", "-Ddfs.blocksize=1m", "-put", "-", "/single", text=TEXT * 20)
    cluster.run("hdfs", "dfs", "-setrep", "-w", "1", "/single")
    pod("replace", "data", "1", "--delete-data")
    cluster.run("package", "upgrade", "hdfs", "--set=data.count=2", "--timeout=15m")
    # Now there are no more DataNodes than a block needs.
    pod("replace", "data", "0", "--delete-data")
    assert cluster.run("hdfs", "dfs", "-cat", "/single") == TEXT * 20
    cluster.call("package", "upgrade", "hdfs", "--set=data.count=1", "--timeout=1s")
    until("the refusal", lambda: "lower data.replication" in (cluster.pod("hdfs", "data-1")["waiting"] or ""))
    cluster.run("package", "upgrade", "hdfs", "--set=data.count=2", "--timeout=15m")

    # Afterwards, name-0 can get the edits only from JournalNodes that have copied them.
    pod("replace", "journal", "0", "--delete-data")
    pod("replace", "journal", "1", "--delete-data")
    cluster.run("package", "pod", "hdfs", "stop", "journal", "2")
    pod("replace", "name", "0", "--delete-data")
    client = "cat > /tmp/core-site.xml && HADOOP_OPTS=-Xmx96m HADOOP_CONF_DIR=/tmp /opt/hadoop/bin/hdfs dfs -cat /first"
    assert cluster.run("exec", "-i", cluster.pod("hdfs", "data-0")["task"], "--", "sh", "-c", client, text=config) == TEXT
    cluster.run("package", "uninstall", "hdfs", "--yes")
    cluster.run("package", "install", "hdfs", "--yes", "--timeout=15m")
    assert cluster.run("hdfs", "dfs", "-cat", "/first", "/second", "/single") == TEXT * 22
    cluster.uninstall("hdfs")
