"""Cassandra loses no write at QUORUM through a crash of all nodes, a replacement, and a removal that is cancelled too late."""

from cluster import Cluster, until

# What is left of a `before_remove` that was interrupted while Cassandra finished its work.
DECOMMISSION = 'rm /var/lib/cassandra/proffer/member && /opt/cassandra/bin/nodetool -p "$PORT_JMX" decommission --force'

with Cluster() as cluster:

    def cql(statements: str) -> str:
        return cluster.run("cassandra", "cqlsh", "--request-timeout=60", "-e", "CONSISTENCY QUORUM; " + statements)

    def states() -> list[str]:
        return [line[:2] for line in cluster.run("cassandra", "nodetool", "status").splitlines() if " agent-" in line]

    cluster.install("cassandra")
    cql("CREATE KEYSPACE zoo WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}")
    cql("CREATE TABLE zoo.birds (n int PRIMARY KEY)")
    cql(" ".join(f"INSERT INTO zoo.birds (n) VALUES ({n});" for n in range(1, 101)))
    assert " 5050\n" in cql("SELECT sum(n) FROM zoo.birds")
    cluster.answered("cassandra")

    def pod(*args: str) -> None:
        cluster.run("package", "pod", "cassandra", *args, "--timeout=15m")

    # Only nodes 0 and 1 get this write, and both are killed as soon as it is acknowledged.
    pod("stop", "node", "2")
    cluster.run("cassandra", "nodetool", "disablehandoff")
    cql("INSERT INTO zoo.birds (n) VALUES (1000)")
    cluster.kill("cassandra", "node-0")
    cluster.kill("cassandra", "node-1")
    assert cluster.call("cassandra", "node", "replace", "0").returncode != 0, "node 2 is stopped"
    pod("start", "node", "2")
    cluster.settle("cassandra")
    pod("replace", "node", "0", "--delete-data", "--yes")
    cluster.settle("cassandra")
    until("three live nodes and no dead one", lambda: states() == ["UN"] * 3)
    pod("stop", "node", "1")
    assert " 6050\n" in cql("SELECT sum(n) FROM zoo.birds")
    pod("start", "node", "1")

    cluster.call("package", "upgrade", "cassandra", "--set=nodes=2", "--timeout=1s")
    until("the refusal", lambda: "too few nodes" in (cluster.pod("cassandra", "node-2")["waiting"] or ""))
    cluster.run("package", "upgrade", "cassandra", "--set=nodes=3", "--timeout=15m")

    # With one replica, a node that rejoined without copying would lack the later rows.
    cql("ALTER KEYSPACE zoo WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
    cluster.run("exec", cluster.pod("cassandra", "node-2")["task"], "--", "sh", "-c", DECOMMISSION)
    cql(" ".join(f"INSERT INTO zoo.birds (n) VALUES ({-n});" for n in range(1, 101)))
    pod("restart", "node", "2")
    until("three live nodes", lambda: states() == ["UN"] * 3)
    assert " 1000\n" in cql("SELECT sum(n) FROM zoo.birds")
    cluster.run("package", "upgrade", "cassandra", "--set=nodes=2", "--timeout=15m")
    assert states() == ["UN"] * 2
    assert " 1000\n" in cql("SELECT sum(n) FROM zoo.birds")

    # One keyspace has a single replica, and the other has one on every node.
    cql("CREATE KEYSPACE farm WITH replication = {'class': 'NetworkTopologyStrategy', 'replication_factor': 2}")
    cql("CREATE TABLE farm.hens (n int PRIMARY KEY); INSERT INTO farm.hens (n) VALUES (7)")
    pod("replace", "node", "0", "--delete-data", "--yes")
    assert states() == ["UN"] * 2
    assert " 201\n" in cql("SELECT count(*) FROM zoo.birds") and " 7\n" in cql("SELECT n FROM farm.hens")
    cluster.uninstall("cassandra")
