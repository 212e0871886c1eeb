"""Backups of packages with the real restic, into a directory."""

import importlib
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from cluster import Cluster, until

sys.path.append(str(Path(__file__).resolve().parent / "chaos"))

from workload import Workload, retry

# So many acknowledged writes precede and follow each backup.
WRITES = 20


def back_up(cluster: Cluster, name: str) -> None:
    target = cluster.dir / "target"
    if not target.exists():
        target.mkdir()
        cluster.run("backup", "target", str(target))
    cluster.run("backup", "run", name, "--wait")


def each_type(cluster: Cluster, name: str, verb: str, *flags: str) -> None:
    """Stops or starts the pods that have volumes."""
    indices = defaultdict(list)
    for pod in filter(lambda pod: pod["volume"], cluster.pods(name)):
        indices[pod["type"]].append(str(pod["index"]))
    for kind, some in indices.items():
        done = cluster.call("package", "pod", name, verb, kind, ",".join(some), *flags)
        # Pods may need those of the next type to become ready.
        assert done.returncode in (0, 124), done


def restore(cluster: Cluster, name: str, *, destroy: bool = True) -> None:
    """Returns an installation to its last backup, after destroying its volumes, or else by overwriting them."""
    each_type(cluster, name, "stop", "--yes", "--timeout=5m")
    volumes = {pod["volume"] for pod in cluster.pods(name) if pod["volume"]}
    if destroy:
        for volume in volumes:
            cluster.run("volume", "destroy", volume, "--yes")
        until("the deletion", lambda: volumes.isdisjoint(one["name"] for one in cluster.json("volume", "list")["volumes"]))
    cluster.run("backup", "restore", name, *([] if destroy else ["--overwrite"]))
    each_type(cluster, name, "start", "--timeout=1s")
    cluster.settle(name)


def check_under_writes(name: str, *options: str, check_restored: Callable[[Cluster], None] = lambda _: None) -> None:
    """A backup has every write from before its start and none from after its end, and the restored system accepts more."""
    driver = importlib.import_module(f"drivers.{name}").Driver
    options = (*driver.options, *options)
    with Cluster(agents=driver.agents, agent_flags=["--resources=cpus:2;mem:8GiB;disk:200GiB;ports:[31000-31999]"]) as cluster:
        system = driver(cluster, name)
        workload = Workload(system)
        ledger = workload.ledger

        def write() -> None:
            wanted = len(ledger.acknowledged) + WRITES
            until("more writes", lambda: len(ledger.acknowledged) >= wanted)

        def reinstall() -> None:
            role = cluster.json("package", "show", name)["role"]
            cluster.run("package", "uninstall", name, "--yes", "--delete-data")
            cluster.run("backup", "restore", role)
            cluster.install(name, *options)
            system.ports.clear()

        cluster.install(name, *options)
        retry("the schema", system.timeout, system.prepare)
        discarded: set[int] = set()
        for recover in (lambda: restore(cluster, name, destroy=False), reinstall):
            workload.start()
            write()
            earlier = set(ledger.acknowledged) - discarded
            back_up(cluster, name)
            last = ledger.last
            write()
            workload.stop()
            began = time.monotonic()
            recover()
            check_restored(cluster)
            present = retry("the read of all writes", system.timeout, system.read)
            assert earlier <= present, f"writes from before the backup are lost: {sorted(earlier - present)}"
            assert max(present) <= last and present.isdisjoint(discarded), "it has writes from after the backup"
            discarded = set(ledger.acknowledged) - present
            print(f"{len(present)} writes returned in {time.monotonic() - began:.0f} s, and {len(discarded)} later ones did not")
        workload.start()
        write()
        workload.stop()
        cluster.uninstall(name)
