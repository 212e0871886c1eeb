"""PostgreSQL keeps every committed row through failovers in both directions, and stops cleanly under a client."""

import subprocess

from cluster import PROFFER, Cluster, until

with Cluster() as cluster:

    def sql(statement: str) -> str:
        return cluster.run("postgresql", "psql", "--tuples-only", "--no-align", "--command", statement).strip()

    def primary() -> str:
        return str(next(pod["name"] for pod in cluster.pods("postgresql") if pod["leads"]))

    cluster.install("postgresql")
    sql("create table birds as select generate_series(1, 1000) as n")
    cluster.answered("postgresql")
    cluster.run("package", "upgrade", "postgresql", "--set=servers=2")
    for rows in (1001, 1002):
        sql(f"insert into birds values ({rows})")
        before = primary()
        cluster.kill("postgresql", before)
        cluster.settle("postgresql")
        assert primary() != before
        assert sql("select count(*) from birds") == str(rows)

    name = primary()
    task = cluster.pod("postgresql", name)["task"]
    with subprocess.Popen([PROFFER, "postgresql", "psql", "-c", "select pg_sleep(600)"], env=cluster.env):
        until("the client", lambda: sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "1")
        cluster.run("package", "pod", "postgresql", "restart", "server", name[-1])
    assert "database system is shut down" in cluster.call("logs", task).stderr
    cluster.settle("postgresql")
    sql("insert into birds values (0)")
    assert "COPY public.birds" in cluster.run("postgresql", "dump")
    cluster.uninstall("postgresql")
