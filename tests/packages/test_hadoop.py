"""A MapReduce job runs on YARN and counts right, and again although the ResourceManager and a NodeManager are killed."""

import base64
import re
import subprocess
from collections import Counter

from backups import back_up, restore
from cluster import PROFFER, Cluster

WORDS = [f"word{number % 7}" for number in range(10_000)]
COUNTS = "".join(f"{word}\t{count}\n" for word, count in sorted(Counter(WORDS).items()))

with Cluster() as cluster:
    cluster.install("hadoop")
    cluster.run("hdfs", "dfs", "-put", "-", "/in", text=" ".join(WORDS))
    cluster.run("hadoop", "example", "wordcount", "/in", "/first")
    assert cluster.run("hdfs", "dfs", "-cat", "/first/part-*") == COUNTS
    cluster.answered("hadoop")
    # Hadoop's default is to run a job in the client's process.
    listed = cluster.run("hadoop", "yarn", "application", "-list", "-appStates", "ALL")
    (application,) = re.findall(r"(application_\w+).*MAPREDUCE.*SUCCEEDED", listed)

    jar = cluster.dir / "my job.jar"
    source = "base64 /opt/hadoop/share/hadoop/mapreduce/hadoop-mapreduce-examples-*.jar"
    jar.write_bytes(base64.b64decode(cluster.run("exec", cluster.pod("hadoop", "node-0")["task"], "--", "sh", "-c", source)))
    command = [PROFFER, "hadoop", "jar", str(jar), "wordcount", "/in", "/second"]
    with subprocess.Popen(command, env=cluster.env, stderr=subprocess.PIPE, text=True) as job:
        assert job.stderr is not None
        assert any("map 0% reduce 0%" in line for line in job.stderr)
        cluster.kill("hadoop", "manager-0")
        cluster.kill("hadoop", "node-0")
        log = job.stderr.read()
    assert job.returncode == 0, log
    assert cluster.run("hdfs", "dfs", "-cat", "/second/part-*") == COUNTS

    print("An upgrade waits for a command that waits for its job.")
    command = [PROFFER, "hadoop", "example", "wordcount", "/in", "/third"]
    with subprocess.Popen(command, env=cluster.env, stderr=subprocess.PIPE, text=True) as job:
        assert job.stderr is not None
        assert any("Running job" in line for line in job.stderr)
        cluster.run("package", "upgrade", "hadoop", '--set=settings=["mapreduce.output.textoutputformat.separator=<&"]')
        log = job.stderr.read()
    assert job.returncode == 0, log
    cluster.run("hadoop", "example", "wordcount", "/in", "/fourth")
    assert cluster.run("hdfs", "dfs", "-cat", "/third/part-*", "/fourth/part-*") == COUNTS + COUNTS.replace("\t", "<&")

    back_up(cluster, "hadoop")
    restore(cluster, "hadoop")
    assert application in cluster.run("hadoop", "yarn", "application", "-list", "-appStates", "ALL")
    assert "MRAppMaster" in cluster.run("hadoop", "yarn", "logs", "-applicationId", application)
    again = cluster.call("hadoop", "example", "wordcount", "/in", "/first")
    assert again.returncode != 0 and "already exists" in again.stderr, again
    cluster.uninstall("hadoop", "hdfs")
