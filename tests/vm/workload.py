"""What runs on the site, and what must hold for it after every event."""

import itertools
import json
from collections import Counter
from pathlib import Path
from typing import Any

from machine import VISITOR, Machine, check, local, until
from workstation import BUSYBOX, LEDGER, POSTGRES, Ledger

# With two instances on three machines, some edge proxy has to cross the firewall for each.
NETWORKS = {"shop": {"mode": "container", "name": "shop"}, "bridge": {"mode": "container/bridge"}}
VIP = "bridge.marathon.l4lb.thisdcos.directory"
# Enough for many full-size packets.
LARGE_LINES = 20_000
# psql prints a row once it is committed.
WRITER = rf"""while sleep 2; do
    echo "insert into rows default values returning 'row ' || id \watch 1" | psql -XAtq "$URL?connect_timeout=20" >{LEDGER}
done"""
# It lasts long enough for an event to find it running.
TASK = ["bash", "-ec", f"echo start $LAUNCH/${{PROFFER_ATTEMPT:-1}} >{LEDGER}; sleep 3; echo end $LAUNCH >{LEDGER}"]


def web_service(name: str, network: str, instances: int) -> str:
    """Responds to NAME.example.com with NAME, and at /large with many lines of it."""
    pages = f"echo {name} >/dev/shm/index.html; /busybox yes {name} | /busybox head -n {LARGE_LINES} >/dev/shm/large"
    server = f"{pages}; exec /busybox httpd -f -p 8080 -h /dev/shm"
    port = {"containerPort": 8080, "labels": {"VIP_0": f"/{name}:80"} if network == "bridge" else {}}
    app = {
        "id": f"eng/{name}",
        "role": "eng",
        "instances": instances,
        "cpus": 0.1,
        "mem": 32,
        "resourceLimits": {"cpus": "unlimited"},
        "args": ["/busybox", "sh", "-c", server],
        "container": {"docker": {"image": BUSYBOX}, "portMappings": [port]},
        "networks": [NETWORKS[network]],
        "healthChecks": [{"path": "/", "delaySeconds": 0, "intervalSeconds": 10, "timeoutSeconds": 9}],
        "labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": f"{name}.example.com"},
    }
    return json.dumps(app)


def visit(machine: Machine, name: str, certificate: Path | None = None, is_large: bool = False) -> None:
    flags = ["--noproxy", "*", "--interface", VISITOR, "--connect-to", f"::{machine.address}:"]
    place, lines = (f"{name}.example.com/large", LARGE_LINES) if is_large else (f"{name}.example.com/", 1)
    url = ["--cacert", certificate, f"https://{place}"] if certificate else [f"http://{place}"]
    page = local("curl", "-sSf", "--max-time", 20, *flags, *url)
    check(page == f"{name}\n" * lines, f"{machine.name} served {page[:200]!r} for {place}")


class Site:
    def __init__(self, machines: dict[str, Machine], client: Path, certificate: Path) -> None:
        self.machines, self.client, self.certificate = machines, client, certificate
        self.ledger = Ledger()
        self.env = {
            "PROFFER_MASTER": ",".join(f"{machine.address}:5050" for machine in machines.values()),
            "PROFFER_TOKEN": machines["host-1"].run("proffer auth token create test --grant admin:/").strip(),
        }
        self.names = (f"launch-{number}" for number in itertools.count())
        # The acknowledged launches.
        self.runs: list[str] = []
        self.tasks: list[str] = []
        self.interrupted: set[str] = set()

    def proffer(self, *words: str, stdin: str = "") -> str:
        """Runs on the workstation, at native speed."""
        return local("timeout", "--foreground", "25m", self.client, *words, stdin=stdin, env=self.env)

    def insist(self, *words: str, stdin: str = "") -> str:
        """Retries, because a busy machine can exceed the client's timeouts."""
        return until("a command", lambda: self.proffer(*words, stdin=stdin))

    def show(self, command: str) -> Any:
        return json.loads(self.insist("-o", "json", *command.split()))

    def listed(self, kind: str) -> Any:
        return self.show(f"{kind} list")[f"{kind}s"]

    def leader(self) -> Machine:
        def find() -> Machine:
            leaders = [it["addr"] for it in self.listed("master") if it["role"] == "leader"]
            check(len(leaders) == 1, leaders)
            return self.machines[leaders[0].split(".")[0]]

        return until("a leader", find)

    def server(self, is_primary: bool) -> Machine:
        pods = self.show("package show postgresql")["pods"]
        return next(self.machines[pod["host"]] for pod in pods if pod["leads"] == is_primary)

    def deploy(self) -> None:
        self.agents = {it["agent_id"] for it in self.listed("agent")}
        self.insist(*"job create launch --force --cpus 0.1 --mem 32MiB --retries 3 --".split(), *TASK)
        for name in NETWORKS:
            self.insist("service", "add", "-", stdin=web_service(name, name, 2))
        self.insist(*f"package install postgresql --set servers=2 --set disk=1024 --set image={POSTGRES}".split())
        url = self.insist("postgresql", "user", "create", "shop").strip()
        self.sql("create table if not exists rows (id uuid default gen_random_uuid())")
        writer = {
            "id": "writer",
            "instances": len(self.machines),
            "constraints": [["hostname", "UNIQUE"]],
            "cpus": 0.1,
            "mem": 64,
            "resourceLimits": {"cpus": "unlimited"},
            "args": ["bash", "-c", WRITER],
            "env": {"URL": url, "PATH": "/usr/lib/postgresql/15/bin:/usr/bin"},
            "container": {"docker": {"image": POSTGRES}},
        }
        self.insist("service", "add", "-", stdin=json.dumps(writer))

    def sql(self, statement: str) -> str:
        return self.insist("postgresql", "psql", "-U", "shop", "-Atc", statement)

    def launch(self) -> None:
        """Returns at the last acknowledgement, when some of the tasks run and others are only stored."""

        def run() -> str:
            name = next(self.names)
            self.proffer("job", "run", "launch", "--env", f"LAUNCH={name}")
            return name

        def task() -> str:
            name = next(self.names)
            self.proffer("run", "--detach", "--name", name, "--env", f"LAUNCH={name}", "--", *TASK)
            return name

        for _ in range(3):
            self.tasks.append(until("a launch", task))
            self.runs.append(until("a run", run))

    def await_service(self, without: Machine | None = None) -> None:
        """Every other machine must serve visitors, and its writer must commit new rows."""
        others = [it for it in self.machines.values() if it is not without]
        # One acknowledgement may already be on its way.
        goals = {it: len(self.ledger.values("row", it.address)) + 3 for it in others}
        for it in others:
            until(f"rows from {it.name}", lambda: check(len(self.ledger.values("row", it.address)) >= goals[it], "none"))
            for name in NETWORKS:
                until(f"the edge proxy of {it.name}", lambda: visit(it, name, self.certificate))

    def check_settled(self) -> None:
        masters, agents = self.listed("master"), self.listed("agent")
        check(sorted(it["role"] for it in masters) == ["follower", "follower", "leader"], masters)
        check({it["agent_id"] for it in agents} == self.agents and all(it["connected"] for it in agents), agents)
        for it in self.listed("service"):
            check(not it["deployment"] and it["running"] == it["healthy"] == it["instances"], it)
        package = self.show("package show postgresql")
        check(package["settled"], package)

    def check_launches_ended(self) -> None:
        """A job's run must complete. A detached task is never retried, so it may instead be reported as a machine's victim."""
        for it in self.show("ps --all")["tasks"]:
            if it["state"] == "DROPPED" or it["reason"] == "host_rebooted":
                self.interrupted.add(it["name"])
        missing = {*self.runs, *(set(self.tasks) - self.interrupted)} - set(self.ledger.values("end"))
        check(not missing, f"lost launches: {sorted(missing)}")

    def verify(self) -> str:
        """Waits for a full recovery, and returns a summary."""
        self.await_service()
        until("the acknowledged launches", self.check_launches_ended)
        until("the site to settle", self.check_settled)
        call = f"service exec eng/bridge -- /busybox timeout 20 /busybox wget -qO- http://{VIP}/"
        until("DNS and a VIP in a container", lambda: check(self.proffer(*call.split()) == "bridge\n", "another page"))
        self.insist("network", "check", "shop")
        rows = set(self.ledger.values("row"))
        lost = rows - set(self.sql("table rows").split())
        check(not lost, f"{len(lost)} acknowledged rows are lost: {sorted(lost)[:10]}")
        twice = [attempt for attempt, count in Counter(self.ledger.values("start")).items() if count > 1]
        check(not twice, f"started twice: {twice}")
        for machine in self.machines.values():
            dropped = machine.run("nft list set inet filter unlisted")
            check("elements" not in dropped, f"{machine.name} got packets for ports that the manual lacks: {dropped}")
        failed = len(self.interrupted & set(self.tasks))
        return f"{len(rows)} rows and {len(self.runs) + len(self.tasks)} launches so far, {failed} reported as interrupted"
