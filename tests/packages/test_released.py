"""The packages of release 0.4 keep their data, passwords and ports through an upgrade. Further arguments select packages."""

import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

from cluster import Cluster

RELEASE = "7ff36387"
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
}


def git(*args: str) -> bytes:
    return subprocess.check_output(["git", "-C", str(Path(__file__).resolve().parents[2]), *args])


with Cluster() as cluster:

    def identity(name: str) -> Any:
        detail = cluster.json("package", "show", name)
        return detail["secrets"], [(pod["volume"], pod["address"], pod["ports"]) for pod in detail["pods"]]

    paths = git("ls-tree", "-dr", "--name-only", RELEASE).decode().split()
    for name in sys.argv[3:] or SYSTEMS:
        (option, write, read), path = SYSTEMS[name], next(path for path in paths if path.endswith(f"packages/packages/{name}"))
        subprocess.run(["tar", "-xC", str(cluster.dir)], input=git("archive", RELEASE, path), check=True)
        cluster.install(str(cluster.dir / path), option)
        cluster.run(name, *shlex.split(write), text="kept\n")
        before = identity(name)
        cluster.run("package", "upgrade", name, "--yes", "--timeout=15m")
        detail = cluster.json("package", "show", name)
        assert detail["revision"] == 2 and not detail["options"].get("failover") and not detail["options"].get("racks"), detail
        secrets, places = identity(name)
        assert before[0].items() <= secrets.items() and places == before[1]
        assert "kept" in cluster.run(name, *shlex.split(read))
        cluster.uninstall(name)
