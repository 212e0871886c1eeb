"""Cassandra serves QUORUM reads without one of three nodes, and a replaced node takes the place of the lost one."""

from cluster import Cluster, until

with Cluster() as cluster:

    def cql(statements: str) -> str:
        return cluster.run("cassandra", "cqlsh", "--request-timeout=60", "-e", "CONSISTENCY QUORUM; " + statements)

    def states() -> list[str]:
        return [line[:2] for line in cluster.run("cassandra", "nodetool", "status").splitlines() if "rack1" in line]

    cluster.install("cassandra")
    cql("CREATE KEYSPACE zoo WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}")
    cql("CREATE TABLE zoo.birds (n int PRIMARY KEY)")
    cql(" ".join(f"INSERT INTO zoo.birds (n) VALUES ({n});" for n in range(1, 101)))
    assert " 5050\n" in cql("SELECT sum(n) FROM zoo.birds")
    cluster.answered("cassandra")

    cluster.kill("cassandra", "node-0")
    cluster.run("package", "pod", "cassandra", "stop", "node", "0")
    until("the others to notice", lambda: "DN" in states())
    assert " 5050\n" in cql("SELECT sum(n) FROM zoo.birds")
    cluster.run("cassandra", "node", "replace", "0", "--delete-data")
    cluster.run("package", "pod", "cassandra", "start", "node", "0")
    until("three live nodes and no dead one", lambda: states() == ["UN"] * 3)
    assert " 5050\n" in cql("CONSISTENCY ALL; SELECT sum(n) FROM zoo.birds")
    cluster.uninstall("cassandra")
