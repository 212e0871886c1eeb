"""Cassandra checks its settings, repairs a node whose hints have expired, keeps a moved node's rack, and revives no deleted row."""

from cluster import Cluster

with Cluster() as cluster:

    def cql(statements: str) -> str:
        return cluster.run("cassandra", "cqlsh", "--request-timeout=60", "-e", statements)

    def nodetool(pod: str, words: str) -> None:
        cluster.run("exec", cluster.pod("cassandra", pod)["task"], "--", "sh", "-c", f'/opt/cassandra/bin/nodetool -p "$PORT_JMX" {words}')

    def create(keyspace: str, replicas: int) -> None:
        cql(f"CREATE KEYSPACE {keyspace} WITH replication = {{'class': 'NetworkTopologyStrategy', 'replication_factor': {replicas}}}")
        cql(f"CREATE TABLE {keyspace}.t (n int PRIMARY KEY) WITH gc_grace_seconds = 0")

    cluster.install("cassandra", "nodes=1", 'settings=["max_hint_window: 1s", "hinted_handoff_enabled: false"]')
    task = cluster.pod("cassandra", "node-0")["task"]
    for option, cause in [('settings=["concurent_reads: 8"]', "concurent_reads"), ("racks=false", "cannot be turned off")]:
        failed = cluster.call("package", "upgrade", "cassandra", f"--set={option}")
        assert cause in failed.stderr.partition("rolled back")[2] and cluster.pod("cassandra", "node-0")["task"] == task, failed

    create("one", 1)
    cql(" ".join(f"INSERT INTO one.t (n) VALUES ({n});" for n in range(100)))
    cluster.run("package", "upgrade", "cassandra", "--set=nodes=2", "--timeout=15m")
    cql(" ".join(f"DELETE FROM one.t WHERE n = {n};" for n in range(100)))

    create("two", 2)
    cluster.run("package", "pod", "cassandra", "stop", "node", "0")
    cql("INSERT INTO two.t (n) VALUES (7)")
    cluster.run("package", "pod", "cassandra", "start", "node", "0")
    cluster.settle("cassandra")
    cluster.run("package", "pod", "cassandra", "stop", "node", "1")
    assert " 7\n" in cql("SELECT n FROM two.t")

    cluster.run("volume", "move", "services/cassandra/node-1", "--to", cluster.pod("cassandra", "node-0")["host"])
    cluster.run("package", "pod", "cassandra", "start", "node", "1")
    cluster.settle("cassandra")
    assert "keeps the rack" in cluster.run("package", "show", "cassandra")

    cql("DROP KEYSPACE two")
    for pod in ("node-0", "node-1"):
        nodetool(pod, "flush one")
        nodetool(pod, "compact one")
    cluster.run("package", "upgrade", "cassandra", "--set=nodes=1", "--timeout=15m")
    assert "(0 rows)" in cql("SELECT n FROM one.t")
    cluster.uninstall("cassandra")
