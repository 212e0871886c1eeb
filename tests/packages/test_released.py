"""The packages of releases 0.4 and 0.5 keep their data, passwords and ports through an upgrade. Further arguments select packages."""

import shlex
import subprocess
import sys
from itertools import product
from pathlib import Path
from typing import Any

from cluster import Cluster

RELEASES = ["53f72685", "7ff36387"]
KEYSPACE = "CREATE KEYSPACE k WITH replication = {'class': 'NetworkTopologyStrategy', 'replication_factor': 1}"
# The options, a command that stores the word `kept`, and one that prints it.
SYSTEMS = {
    "postgresql": ("servers=2", "psql -c \"create table t as select 'kept'\"", "psql -c 'table t'"),
    "redis": ("auth=true", "cli SET key kept", "cli GET key"),
    "kafka": ("broker.count=2", "topic produce t", "topic consume t --count=1"),
    "cassandra": (
        "nodes=2",
        f"cqlsh --request-timeout=60 -e \"{KEYSPACE}; CREATE TABLE k.t (v text PRIMARY KEY); INSERT INTO k.t (v) VALUES ('kept')\"",
        "cqlsh -e 'SELECT v FROM k.t'",
    ),
    "hdfs": ("data.count=2", "dfs -put - /t", "dfs -cat /t"),
    "zookeeper": ("mem=512", "cli create /t kept", "cli get /t"),
    "influxdb": ("mem=512", "query 'CREATE DATABASE kept'", "query 'SHOW DATABASES'"),
}


def git(*args: str) -> bytes:
    return subprocess.check_output(["git", "-C", str(Path(__file__).resolve().parents[2]), *args])


with Cluster() as cluster:

    def identity(name: str) -> Any:
        detail = cluster.json("package", "show", name)
        return detail["secrets"], [(pod["volume"], pod["address"], pod["ports"]) for pod in detail["pods"]]

    for release, name in product(RELEASES, sys.argv[3:] or SYSTEMS):
        (option, write, read), path = SYSTEMS[name], f"crates/workloads/packages/packages/{name}"
        if (release, name) == ("7ff36387", "zookeeper"):
            continue
        (cluster.dir / release).mkdir(exist_ok=True)
        subprocess.run(["tar", "-xC", str(cluster.dir / release)], input=git("archive", release, path), check=True)
        cluster.install(str(cluster.dir / release / path), option)
        cluster.run(name, *shlex.split(write), text="kept\n")
        before, options = identity(name), cluster.json("package", "show", name)["options"]
        cluster.run("package", "upgrade", name, "--yes", "--timeout=15m")
        detail = cluster.json("package", "show", name)
        assert detail["revision"] == 2 or not git("diff", "--name-only", release, "--", path), detail
        assert all(bool(detail["options"].get(key)) == bool(options.get(key)) for key in ("failover", "racks", "auth")), detail
        secrets, places = identity(name)
        assert before[0].items() <= secrets.items() and places == before[1]
        assert "kept" in cluster.run(name, *shlex.split(read))
        cluster.uninstall(name)
