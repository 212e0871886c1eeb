"""PostgreSQL keeps every committed row. Further arguments select parts: failover, absence, alone, updates, collation, moves, restore, upgrade, major, nightly or full."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import PROFFER, Cluster, until

HERE = Path(__file__).resolve().parent
SOURCE = str(HERE.parents[1] / "crates/workloads/packages/packages/postgresql")
PREVIOUS = str(HERE / "postgresql-ffd024bd")


class Postgres:
    def __init__(self, cluster: Cluster, name: str = "postgresql", commits: int = 0) -> None:
        self.cluster, self.name, self.commits = cluster, name, commits

    def sql(self, *statements: str) -> str:
        return self.cluster.run(self.name, "psql", "-qAt", *(f"--command={one}" for one in statements)).strip()

    def check(self) -> None:
        """Waits until it has settled, commits a row, and checks that the rows of all earlier calls are there."""
        self.cluster.settle(self.name)
        self.commits += 1
        statements = ("create table if not exists commits ()", "insert into commits default values")
        assert self.sql(*statements, "select count(*) from commits") == str(self.commits)

    def set(self, *options: str) -> None:
        self.cluster.run("package", "upgrade", self.name, "--keep-version", *(f"--set={option}" for option in options))

    def verb(self, verb: str, pod: str, *flags: str) -> None:
        self.cluster.run("package", "pod", self.name, verb, *pod.split("-"), *flags)

    def primary(self) -> str:
        return str(next(pod["name"] for pod in self.cluster.pods(self.name) if pod["leads"]))

    def standby(self) -> str:
        return str(next(pod["name"] for pod in self.cluster.pods(self.name) if not pod["leads"]))

    def task(self, pod: str) -> str:
        return str(self.cluster.pod(self.name, pod)["task"])

    def log(self, pod: str) -> str:
        return self.cluster.call("logs", self.task(pod)).stderr

    def shell(self, pod: str, script: str) -> str:
        return self.cluster.run("exec", self.task(pod), "--", "sh", "-ec", script)

    def password(self) -> str:
        return str(self.cluster.json("package", "show", self.name)["secrets"]["password"])

    def accepts(self, password: str) -> bool:
        login = ["sh", "-c", 'PGPASSWORD=$0 psql --host="$HOST" --no-password --command=', password]
        return self.cluster.call("exec", self.task(self.primary()), "--", *login).returncode == 0

    def recycle_wal(self) -> None:
        """Moves on by more WAL than a volume of 512 MiB keeps, without a commit."""
        self.sql(*["select pg_logical_emit_message(false, '', ''), pg_switch_wal()", "checkpoint"] * 8)


def failover(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=512")
    # More than one WAL segment, which a crash recovery before the rewind must keep.
    db.sql("create table birds as select n, repeat('x', 900) from generate_series(1, 40000) n")
    cluster.answered("postgresql")
    db.set("servers=2", "failover=false")
    db.sql("update birds set n = -n")

    print("A crashed primary is rewound, in both directions.")
    for _ in range(2):
        before = db.primary()
        cluster.kill(db.name, before)
        db.check()
        assert db.primary() != before
        assert "cloning" not in db.log(before)

    print("Neither hooks nor replication use the password of postgres.")
    db.sql("alter role postgres password 'mine'; alter role postgres set default_transaction_read_only = on")
    before = db.standby()
    cluster.run(db.name, "switchover", before[-1])
    cluster.settle(db.name)
    assert db.primary() == before and db.accepts("mine") and not db.accepts(db.password())
    db.sql("set default_transaction_read_only = off", "alter role postgres reset all")
    db.check()

    print("Only the standby acknowledges commits, and it rejoins when its WAL is gone.")
    standby = db.standby()
    archiver = ["sh", "-c", "mkdir /tmp/wal; exec pg_receivewal --synchronous --no-loop -D /tmp/wal"]
    with subprocess.Popen([PROFFER, "exec", db.task(db.primary()), "--", *archiver], env=cluster.env):
        db.verb("stop", standby)
        until("the archiver", lambda: db.sql("select application_name from pg_stat_replication") == "pg_receivewal")
        assert db.sql("select sync_state from pg_stat_replication") == "async"
        db.sql("select pg_terminate_backend(pid) from pg_stat_replication")
    db.recycle_wal()
    db.verb("start", standby)
    db.check()
    assert "the WAL that it needs is gone" in db.log(standby)

    print("An interrupted rewind or clone is not taken for a copy.")
    db.shell(standby, 'touch "$PGDATA.rewinding"; mkdir "$PGDATA.new"; touch "$PGDATA.new/part"; rm "$PGDATA"/base/5/1259')
    cluster.kill(db.name, standby)
    db.check()
    assert db.shell(standby, 'ls "$PGDATA/.." | grep ^pg; psql -Atc "select count(*) > 0 from birds"').split() == ["pg", "t"]

    print("A standby is ready only while it streams, and keeps running meanwhile.")
    task = db.task(standby)
    db.shell(db.primary(), 'sed -i "1i host replication all all reject" "$PGHOST/pg_hba.conf"')
    db.sql("select pg_reload_conf()")

    def is_cut_off() -> bool:
        db.sql("select pg_terminate_backend(pid) from pg_stat_replication")
        return bool(cluster.pod(db.name, standby)["state"] != "READY")

    until("the standby to be unready", is_cut_off)
    db.shell(db.primary(), 'sed -i 1d "$PGHOST/pg_hba.conf"')
    db.sql("select pg_reload_conf()")
    db.check()
    assert db.task(standby) == task

    print("Settings are text, limits can be lowered, and harmful ones are refused.")
    db.set(r"""settings=["max_connections=30", "app.note=it's $(id) \"a\" \\ b"]""")
    assert db.sql("show max_connections") == "30" and db.sql("show app.note") == 'it\'s $(id) "a" \\ b'
    for setting, cause in [("FSYNC=off", "lose"), ("wal_level=minimal", "replication"), ("port=1", "addresses")]:
        refused = cluster.call("package", "upgrade", db.name, "--keep-version", f'--set=settings=["{setting}"]')
        assert refused.returncode == 2 and cause in refused.stderr, refused

    print("Scaling keeps the primary, whichever index it has, and a kept volume does not lead.")
    if db.primary() != "server-1":
        cluster.run(db.name, "switchover", "1")
        cluster.settle(db.name)
    db.set("servers=1")
    db.check()
    db.sql("create unlogged table notes as select 1")
    db.verb("restart", "server-1")
    db.check()
    assert db.sql("table notes") == "1"
    db.recycle_wal()
    db.set("servers=2")
    db.check()
    cluster.run("package", "uninstall", db.name)
    cluster.install(SOURCE)
    db.check()

    name = db.primary()
    task = db.task(name)
    with subprocess.Popen([PROFFER, "postgresql", "psql", "-c", "select pg_sleep(600)"], env=cluster.env):
        until("the client", lambda: db.sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "1")
        db.verb("restart", name)
    assert "database system is shut down" in cluster.call("logs", task).stderr
    db.check()
    assert db.sql("select count(*) from birds") == "40000"
    cluster.uninstall("postgresql")


def absence(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=512", "servers=2")
    db.check()

    print("A standby that was down lacks asynchronous commits, and waits for the primary.")
    db.verb("stop", "server-1")
    db.sql("set synchronous_commit = off", "insert into commits default values")
    db.commits += 1
    db.verb("stop", "server-0")
    cluster.call("package", "pod", db.name, "start", "server", "1", "--timeout=1s")
    until("the standby to run", lambda: cluster.pod(db.name, "server-1")["task_state"] == "RUNNING")
    db.verb("start", "server-0")
    db.check()

    print("A standby that receives nothing, but still looks ready, does not replace a primary that restarts.")
    for is_killed in (False, True):
        db.shell("server-1", 'kill -STOP "$(psql -Atc "select pid from pg_stat_wal_receiver")"')
        db.sql("select pg_terminate_backend(pid, 60000) from pg_stat_replication")
        db.sql("set synchronous_commit = off", "insert into commits default values")
        db.commits += 1
        if is_killed:
            task = db.task("server-0")
            cluster.call("kill", task)
            until("a new task", lambda: cluster.pod(db.name, "server-0").get("task") not in (None, task))
        else:
            db.verb("restart", "server-0")
        db.check()
        assert db.primary() == "server-0"

    print("A primary is replaced after a switchover, and a single server only with consent.")
    db.verb("replace", "server-0", "--delete-data", "--yes")
    db.check()
    db.set("servers=1")
    assert cluster.call("package", "pod", db.name, "replace", *db.primary().split("-")).returncode == 6
    db.check()
    cluster.uninstall(db.name)


def alone(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=512", "servers=2")
    url = cluster.json(db.name, "user", "create", "shop")["url"]

    def as_app(statement: str) -> subprocess.CompletedProcess[str]:
        return cluster.call("run", "--image=postgres:18", "--no-entrypoint", "--", "psql", url, "-qAtc", statement)

    print("Either server continues alone, under one name.")
    assert as_app("create table orders (); select current_setting('is_superuser')").stdout == "off\n"
    for pod in ("server-1", "server-0"):
        db.verb("stop", pod)
        until("a commit", lambda: as_app("insert into orders default values").returncode == 0)
        assert "continues alone" in cluster.run("package", "show", db.name)
        db.verb("start", pod)
        db.check()

    print("Neither a late order nor ALTER SYSTEM releases the standby.")
    primary, standby = db.primary(), db.standby()
    assert "older" in cluster.call("exec", db.task(primary), "--", "bash", "/etc/proffer/postgresql.sh", "wait_for", "1").stderr
    db.sql("alter system set synchronous_standby_names = ''", "select pg_reload_conf()")
    until("the setting", lambda: standby in db.sql("show synchronous_standby_names"))

    print("Without its standby and its witness a primary refuses clients, and its last commits are set aside.")
    task, ports = db.task(primary), cluster.addresses(db.name, "sql")
    psql = ("exec", task, "--", "psql", "-c")
    daemon = json.loads((cluster.dir / "cluster/cluster.json").read_text())["services"][0]["pid"]
    pid = db.shell(standby, "psql -Atc 'select pid from pg_stat_wal_receiver'").strip()
    receiver = ("exec", db.task(standby), "--", "sh", "-c", f'kill "$0" {pid}')
    os.kill(daemon, signal.SIGSTOP)
    try:
        cluster.run(*receiver, "-STOP")
        until("a refusal", lambda: "pg_hba.conf" in as_app("select").stderr)
        # The fence's own query fails meanwhile.
        rename = "set synchronous_commit = local; set allow_system_table_mods = on; alter view pg_stat_replication rename to hidden"
        cluster.run(*psql, rename)
        until("two failed checks", lambda: cluster.call("logs", task).stderr.count('"pg_stat_replication" does not exist') > 1)
        assert "accepting clients again" not in cluster.call("logs", task).stderr.rpartition("refusing clients")[2]
        cluster.run(*psql, "set synchronous_commit = local; create table unreplicated ()")
        cluster.call("exec", task, "--", "sh", "-c", "kill -9 -1")
        cluster.run(*receiver, "-CONT")
    finally:
        os.kill(daemon, signal.SIGCONT)
    until("the report", lambda: "/diverged" in cluster.call("package", "show", db.name).stdout)
    db.check()
    assert "COMMIT" in db.shell(primary, 'cd "$PGDATA"/../diverged/*; tar -tf wal.tar.gz; cat commits')
    db.verb("replace", primary, "--delete-data", "--yes")
    db.check()
    assert cluster.addresses(db.name, "sql") == ports
    cluster.uninstall(db.name)


def moves(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=512", "servers=2")

    print("A standby that lacks the directory of a tablespace clones it, also beside an earlier copy.")
    for space in ("a", "b"):
        task = db.task("server-1")
        db.shell("server-0", f"mkdir /var/lib/postgresql/data/{space}")
        db.sql(f"create tablespace {space} location '/var/lib/postgresql/data/{space}'")
        until("the standby's restart", lambda: db.task("server-1") != task)
        db.check()
        db.sql(f"create table {space} tablespace {space} as select 1 as n")

    print("The primary passes the lead before it moves, and says what that loses.")
    db.sql("create unlogged table cache ()")
    successor = db.task("server-1")
    cluster.run("volume", "move", "services/postgresql/server-0", "--to", cluster.pod(db.name, "server-1")["host"])
    db.check()
    assert db.task("server-1") == successor, "the new primary was restarted for its standby's address"
    assert db.primary() == "server-1" and db.sql("select a.n + b.n from a, b") == "2"
    assert "unlogged tables" in cluster.run("package", "show", db.name)
    cluster.uninstall(db.name)


def updates(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=512", "servers=2")

    print("A bad update is rolled back, and the primary keeps its task.")
    task = db.task("server-0")
    for option, cause in [
        ('settings=["work_mem=16mb"]', "work_mem"),
        ('settings=["shared_preload_libraries=absent"]', "server-1 did not start"),
        ('settings=["session_preload_libraries=absent"]', "could not access"),
    ]:
        failed = cluster.call("package", "upgrade", db.name, "--keep-version", f"--set={option}")
        assert failed.returncode == 1 and cause in failed.stderr.partition("rolled back")[2], failed
        db.check()
        assert db.task("server-0") == task
    # The test registry lacks this image, so the command may report the failed pull before the rollback.
    assert cluster.call("package", "upgrade", db.name, "--keep-version", "--force", "--set=image=postgres:17").returncode == 1
    until("the rollback", lambda: "major upgrade" in cluster.call("package", "show", db.name).stdout.partition("rolled back")[2])
    db.check()
    assert db.task("server-0") == task

    print("An update keeps unlogged tables and slots, and a switchover keeps ALTER SYSTEM.")
    db.sql("create unlogged table notes as select 1", "select pg_create_physical_replication_slot('cdc')")
    db.set('settings=["default_transaction_isolation=serializable", "max_connections=12"]')
    assert db.sql("select * from notes, (select slot_name from pg_replication_slots) slots") == "1|cdc"
    db.sql("alter system set work_mem = '33MB'", "alter system set recovery_target_time = '2020-01-01'")
    cluster.run(db.name, "switchover", "1")
    db.check()
    assert db.sql("show work_mem") == "33MB"

    print("A standby rejoins while superusers hold every connection.")
    db.verb("stop", "server-0")
    fill = "for _ in $(seq 16); do until psql -c 'select pg_sleep(600)' 2> /dev/null; do sleep 1; done & done; wait"
    with subprocess.Popen([PROFFER, "exec", db.task("server-1"), "--", "sh", "-c", fill], env=cluster.env):
        until("a refusal", lambda: "too many clients" in cluster.call(db.name, "psql", "-c", "select").stderr)
        db.verb("start", "server-0")
        cluster.settle(db.name)
        cluster.kill(db.name, "server-1")
    db.check()
    cluster.uninstall(db.name)


def collation(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=512")
    file, index = '"$PGDATA/proffer_collation"', "select pg_relation_filenode('words_pkey')"
    before, own = db.sql("create table words (word text primary key)", index), db.shell("server-0", f"cat {file}")
    assert "glibc-2." in own and "ICU-" in own, own

    print("Data that another C library has sorted is not opened until its indexes may be rebuilt.")
    db.shell("server-0", f"echo glibc-2.27 > {file}")
    cluster.kill(db.name, "server-0")
    until("the refusal", lambda: "are from glibc-2.27" in cluster.call("logs", db.name, "--since=1h").stderr)
    db.set("reindex=true")
    db.check()
    assert db.sql(index) != before and db.shell("server-0", f"cat {file}") == own and db.accepts(db.password())
    db.set("servers=2", "reindex=false")
    db.check()
    cluster.uninstall(db.name)


def restore(cluster: Cluster) -> None:
    old, new = Postgres(cluster, "old"), Postgres(cluster, "new")

    def install(db: Postgres, *flags: str) -> None:
        cluster.run("package", "install", SOURCE, f"--name={db.name}", "--set=disk=512", *flags)

    install(old)
    old.sql("create role app login password 'secret'", "create database shop owner app")
    old.check()
    dump, complete = cluster.run("old", "dump"), old.shell("server-0", "pg_dumpall")
    assert "proffer_internal" not in dump

    print("Dumps load into a new installation, which keeps its password.")
    install(new, "--set=servers=2")
    for text in (dump, complete):
        cluster.run("new", "psql", "--set=ON_ERROR_STOP=1", text=text)
        new.commits = old.commits
        new.check()
        assert new.accepts(new.password()) and not new.accepts(old.password())
        new.sql("drop table commits", "drop database shop", "drop role app")
    # Past the filter of `proffer new psql`, as with any other client.
    cluster.run("exec", "-i", new.task(new.primary()), "--", "psql", text=complete)
    until("the generated password", lambda: new.accepts(new.password()))
    new.commits = old.commits
    new.verb("restart", new.standby())
    new.check()

    print("Another database on a stale volume is set aside.")
    backup = str(cluster.dir / "backup.tar")
    old.verb("stop", "server-0")
    cluster.run("volume", "backup", "services/old/server-0", backup)
    standby = new.standby()
    new.verb("stop", standby)
    cluster.run("volume", "destroy", f"services/new/{standby}", "--yes")
    until("its deletion", lambda: len(cluster.json("volume", "list")["volumes"]) == 2)
    cluster.run("volume", "restore", f"services/new/{standby}", backup)
    new.verb("start", standby)
    new.check()
    assert "PG_VERSION" in new.shell(standby, 'ls "$PGDATA".[0-9]*')
    cluster.uninstall("old", "new")

    print("A volume backup loads into a new installation.")
    for index, servers in [(0, 1), (1, 2)]:
        copy = Postgres(cluster, f"copy{index}", old.commits)
        cluster.run("volume", "restore", f"services/{copy.name}/server-{index}", backup)
        install(copy, f"--set=servers={servers}")
        copy.check()
        assert copy.accepts(copy.password())
        cluster.uninstall(copy.name)


def upgrade(cluster: Cluster) -> None:
    for servers in (1, 2):
        db = Postgres(cluster)
        cluster.run("package", "install", PREVIOUS, f"--set=servers={servers}")
        db.check()
        password = db.password()
        cluster.run("package", "upgrade", db.name, f"--from={SOURCE}")
        db.check()
        assert db.accepts(password)
        options = cluster.json("package", "show", db.name)["options"]
        assert options["failover"] is False and options["image"] == "postgres:15"
        cluster.run("package", "rollback", db.name)
        db.check()
        cluster.run("package", "upgrade", db.name, f"--from={SOURCE}")
        cluster.kill(db.name, db.primary())
        db.check()
        cluster.uninstall(db.name)


def major(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=512", "servers=2", "image=postgres:15", r"""settings=["app.note=it's \\ $(id)"]""")
    url = cluster.json(db.name, "user", "create", "shop")["url"]
    db.sql("alter system set work_mem = '33MB'", "create table words (word text primary key)", "insert into words values ('kept')")
    db.check()
    before = db.password(), cluster.addresses(db.name, "sql")

    def runs(version: str, kept: str) -> None:
        db.check()
        assert db.sql("show server_version").startswith(version) and db.sql("show work_mem") == "33MB"
        assert (db.password(), cluster.addresses(db.name, "sql")) == before and db.accepts(db.password())
        assert [pod["data"] for pod in cluster.pods(db.name)] == ["current"] * 2
        assert db.shell(db.primary(), 'ls "$PGDATA/.." | grep ^pg').split() == ["pg", *kept.split()]
        cluster.run("run", "--image=postgres:18", "--no-entrypoint", "--", "psql", url, "-c", "select")

    print("An upgrade that fails names its cause, and leaves the pair as it was.")
    db.sql("create table blocker (privilege aclitem)")
    for image, cause in [("postgres:18", "blocker"), ("postgres:99", "postgres:99")]:
        failed = cluster.call(db.name, "major", "upgrade", image)
        assert failed.returncode != 0 and cause in failed.stderr.replace(f"image={image}", ""), failed
        runs("15", "")
    db.sql("drop table blocker")

    print("One command upgrades the pair, and rebuilds the indexes for the new ICU.")
    db.shell(db.primary(), "mkdir /var/lib/postgresql/data/space")
    db.sql("create tablespace space location '/var/lib/postgresql/data/space'", "alter table words set tablespace space")
    db.check()
    # Debian's 15 can be a later release than conda-forge's 18, which then lacks its column options.
    db.sql("update pg_attribute set attoptions = null where attoptions is not null")
    index, commits = db.sql("select pg_relation_filenode('words_pkey')"), db.commits
    cluster.run(db.name, "major", "upgrade", "postgres:18")
    runs("18", "pg.v15")
    assert db.sql("table words") == "kept" and db.sql("select pg_relation_filenode('words_pkey')") != index

    print("The old data returns only with consent, and is deleted only with consent.")
    assert "major revert" in cluster.call(db.name, "major", "upgrade", "postgres:15").stderr
    assert cluster.call(db.name, "major", "revert", "postgres:15").returncode == 2
    runs("18", "pg.v15")
    converted, other = (cluster.pod(db.name, name)["index"] for name in (db.primary(), db.standby()))
    cluster.run(db.name, "switchover", str(other))
    refused = cluster.call(db.name, "major", "revert", "postgres:15", "--yes")
    assert refused.returncode != 0 and "switchover" in refused.stderr, refused
    cluster.settle(db.name)
    cluster.run(db.name, "switchover", str(converted))
    runs("18", "pg.v15")
    cluster.run(db.name, "major", "revert", "postgres:15", "--yes")
    db.commits = commits
    runs("15", "pg.v18")
    assert cluster.call(db.name, "major", "delete-old").returncode == 2
    cluster.run(db.name, "major", "delete-old", "--yes")
    runs("15", "")
    assert db.sql("table words") == "kept" and "PG_18" not in db.shell(db.primary(), 'ls "$PGDATA"/pg_tblspc/*/')
    assert "pg.v" not in db.shell(db.standby(), 'ls "$PGDATA/.."')
    cluster.uninstall(db.name)


def nightly(cluster: Cluster) -> None:
    """Runs the manual's backup job and restore as printed."""
    db = Postgres(cluster)
    cluster.install(db.name)
    db.check()
    page = (HERE.parents[1] / "docs/jobs.md").read_text("utf-8")
    script = page.split("## Back up PostgreSQL")[1].split("```sh\n")[1].split("```")[0].replace("/nfs/backups", backups)
    env = {**cluster.env, "PATH": f"{Path(PROFFER).parent}:{os.environ['PATH']}"}
    subprocess.check_call(["sh", "-exc", script], env=env, stdin=subprocess.DEVNULL)
    copy = Postgres(cluster, "restored", db.commits)
    copy.check()
    assert copy.accepts(copy.password())
    cluster.run("job", "remove", "backup", "--stop")
    cluster.uninstall(db.name, copy.name)


def full(cluster: Cluster) -> None:
    db = Postgres(cluster)
    cluster.install(SOURCE, "disk=400", "servers=2")
    db.check()

    def junk(pod: str) -> Path:
        return next(cluster.dir.glob(f"cluster/agent-*/**/volumes/{pod}*/data")) / "junk"

    def fill(pod: str) -> None:
        db.shell(pod, 'cat /dev/zero > "$PGDATA/../junk" || sync -f "$PGDATA"')

    def leads(pod: str) -> None:
        until(f"{pod} to lead", lambda: cluster.pod(db.name, pod)["leads"])
        db.sql("insert into commits default values")
        db.commits += 1

    def is_reported(pod: str) -> bool:
        return f"/{pod} has no room for writes" in cluster.call("status").stdout

    def free(pod: str) -> None:
        junk(pod).unlink()
        until("room", lambda: not is_reported(pod))
        db.check()

    print("A primary with a full volume hands over, and rejoins once it has room.")
    fill("server-0")
    leads("server-1")
    free("server-0")

    print("A full standby does not stop writes, and is not promoted.")
    fill("server-0")
    until("the report", lambda: is_reported("server-0"))
    assert cluster.call(db.name, "switchover", "0").returncode == 6
    db.sql("create table birds as select repeat('x', 900) from generate_series(1, 40000)")
    leads("server-1")
    free("server-0")

    print("A switchover works before the agent has reported the full volume.")
    fill("server-1")
    cluster.call(db.name, "switchover", "0", "--timeout=1s")
    leads("server-0")
    free("server-1")

    print("Larger volumes help if both are full.")
    fill("server-1")
    fill("server-0")
    until("the reports", lambda: is_reported("server-0") and is_reported("server-1"))
    db.set("disk=600")
    db.check()
    cluster.uninstall(db.name)


@contextmanager
def mounted(*source: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory(dir="/opt", prefix="proffer-") as point:
        subprocess.check_call(["mount", *source, point])
        try:
            yield point
        finally:
            subprocess.check_call(["umount", "--lazy", point])


PARTS = {part.__name__: part for part in (failover, absence, alone, updates, collation, moves, restore, upgrade, major, nightly, full)}
CHOSEN = [PARTS[name] for name in sys.argv[3:] or PARTS]
if CHOSEN != [full]:
    with mounted("-t", "tmpfs", "-o", "nosuid,size=16m", "proffer-test") as backups:
        with Cluster(agent_flags=[f"--role-shared-dirs=jobs={backups}"]) as secured:
            for chosen in CHOSEN:
                if chosen is not full:
                    chosen(secured)
if full in CHOSEN:
    # Only a file system with quotas enforces the size of a volume.
    with tempfile.NamedTemporaryFile(prefix="proffer-") as image:
        image.truncate(16 << 30)
        subprocess.check_call(["mkfs.btrfs", "-q", image.name])
        with mounted("-o", "loop", image.name) as disk:
            subprocess.check_call(["btrfs", "quota", "enable", disk])
            tempfile.tempdir = disk
            with Cluster() as limited:
                full(limited)
