"""PostgreSQL serves while its target is away, and a restore has every commit up to a stop or an uninstall."""

from backups import back_up, restore
from cluster import Cluster, until

with Cluster() as cluster:

    def sql(statement: str) -> str:
        return cluster.run("postgresql", "psql", "-qAt", "-c", statement).strip()

    def source() -> dict[str, object]:
        return next(one for one in cluster.json("backup", "status")["sources"] if one["name"].endswith("/server"))

    cluster.install("postgresql")
    # A log that ends with a full segment has no gap, although the next one does not exist yet.
    hook = "psql -c 'select pg_switch_wal()' && LOG_CURSOR= bash /etc/proffer/backup.sh log > /dev/null"
    cluster.run("exec", cluster.pod("postgresql", "server-0")["task"], "--", "sh", "-c", hook)
    sql("create table birds (n int); insert into birds values (1)")
    back_up(cluster, "postgresql")
    target = cluster.dir / "target"
    away = target.rename(cluster.dir / "away")
    sql("insert into birds values (2)")
    until("the failure", lambda: source()["log_error"])
    sql("insert into birds values (4)")
    away.rename(target)
    until("the next upload", lambda: not source()["log_error"])

    sql("insert into birds values (8)")
    restore(cluster, "postgresql")
    assert sql("select sum(n) from birds") == "15"

    back_up(cluster, "postgresql")
    sql("insert into birds values (16)")
    cluster.run("package", "uninstall", "postgresql", "--yes", "--delete-data")
    cluster.run("backup", "restore", "postgresql")
    cluster.install("postgresql")
    assert sql("select sum(n) from birds") == "31"
    cluster.uninstall("postgresql")
