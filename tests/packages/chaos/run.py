"""Operator chaos for one system. Prints a log, and then the result as JSON. See docs/chaos.md."""

import argparse
import importlib
import json
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent))

from cluster import Cluster
from commands import Operator
from workload import Violation, Workload, retry

MB_PER_MINUTE_MIN = 50
# How long a run may continue for the kinds of command that have not succeeded yet.
OVERTIME = 30 * 60
# All agents have the same ports, as separate machines do.
RESOURCES = "--resources=cpus:2;mem:8GiB;disk:200GiB;ports:[31000-31999]"
# The share of --minutes in which the system has to be healthy.
HEALTHY_SHARE = 0.5

parser = argparse.ArgumentParser(prog="run.py PROFFER AGENT_FLAG", description=__doc__)
parser.add_argument("package")
parser.add_argument("--minutes", type=float, default=1)
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--source", help="install from this directory instead of the catalog")
parser.add_argument("--plant", choices=["outdated_backup"], help="lose writes, and succeed if the checker notices")
args = parser.parse_args(sys.argv[3:])

driver = importlib.import_module(f"drivers.{args.package}").Driver
cluster = Cluster(agents=driver.agents, agent_flags=[RESOURCES])
system = driver(cluster, args.package)
workload = Workload(system)
operator = Operator(system, workload, args.source or args.package, args.seed)
violations = []
started = time.monotonic()
try:
    with cluster:
        cluster.install(operator.source, *system.options)
        operator.settle(serves=False)
        retry("the schema", system.timeout, system.prepare)
        workload.start()
        try:
            operator.settle()
            started = time.monotonic()
            if args.plant:
                operator.restore(outdated=True)
            while not args.plant and time.monotonic() - started < args.minutes * 60 + (OVERTIME if operator.missing() else 0):
                operator.step()
            operator.settle()
            healthy = 0 if args.plant else args.minutes * 60 * HEALTHY_SHARE
            retry("the healthy minutes", healthy + system.timeout, lambda: workload.healthy_seconds >= healthy)
            workload.check()
        finally:
            workload.stop()
except Violation as violation:
    violations.append(str(violation))

rate = workload.mb_per_healthy_minute()
if workload.lost:
    violations.append(f"{len(workload.lost)} acknowledged writes are lost")
if not args.plant and operator.missing():
    violations.append(f"never succeeded: {', '.join(operator.missing())}")
if not args.plant and rate < MB_PER_MINUTE_MIN:
    violations.append(f"the client wrote {rate} MB per healthy minute, less than {MB_PER_MINUTE_MIN}")
result = {
    "package": args.package,
    "seed": args.seed,
    "minutes": round((time.monotonic() - started) / 60, 1),
    "commands": operator.outcomes,
    "acknowledged": len(workload.ledger.acknowledged),
    "healthy_minutes": round(workload.healthy_seconds / 60, 1),
    "mb_per_healthy_minute": rate,
    "accepted_lost": len(workload.accepted),
    "lost": len(workload.lost),
    "violations": violations,
}
print(json.dumps(result))
sys.exit(not workload.lost if args.plant else bool(violations))
