"""With `auth`, Cassandra keeps its rows, refuses the well-known superuser, and knows its roles on every node."""

from cluster import Cluster

with Cluster() as cluster:

    def reads(pod: str, *login: str) -> bool:
        cqlsh = 'HOME=/nonexistent exec /opt/cassandra/bin/cqlsh "$HOST" "$PORT_CQL" -e "SELECT v FROM k.t" "$@"'
        return "kept" in cluster.call("exec", cluster.pod("cassandra", pod)["task"], "--", "sh", "-c", cqlsh, "cqlsh", *login).stdout

    def cql(statements: str) -> None:
        cluster.run("cassandra", "cqlsh", "--request-timeout=60", "-e", statements)

    for options in (["auth=true"], []):
        cluster.install("cassandra", "nodes=2", *options)
        cql("CREATE KEYSPACE k WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 2}")
        cql("CONSISTENCY ALL; CREATE TABLE k.t (v text PRIMARY KEY); INSERT INTO k.t (v) VALUES ('kept')")
        if not options:
            assert reads("node-0")
            cluster.run("package", "upgrade", "cassandra", "--set=auth=true")
        cql("CREATE ROLE shop WITH LOGIN = true AND PASSWORD = 'secret'; GRANT SELECT ON KEYSPACE k TO shop")
        cluster.run("package", "pod", "cassandra", "stop", "node", "0")
        assert reads("node-1", "-u", "shop", "-p", "secret")
        for login in ((), ("-u", "cassandra", "-p", "cassandra"), ("-u", "shop", "-p", "wrong")):
            assert not reads("node-1", *login), login
        cql("SELECT v FROM k.t")
        cluster.uninstall("cassandra")
