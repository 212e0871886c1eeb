"""HDFS accepts writes again after its active NameNode is killed, and loses no block with a DataNode."""

import json
import time

from cluster import Cluster

TEXT = "".join(f"line {number}\n" for number in range(100_000))

with Cluster() as cluster:
    cluster.install("hdfs")
    file = cluster.dir / "lines.txt"
    file.write_text(TEXT)
    cluster.run("hdfs", "put", str(file), "/first")
    assert cluster.run("hdfs", "dfs", "-cat", "/first") == TEXT
    cluster.answered("hdfs")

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
    cluster.uninstall("hdfs")
