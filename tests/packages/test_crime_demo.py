"""200,000 rows arrive exactly once in every system, although most parts are killed on the way."""

import json
from typing import Any

from backups import back_up, restore
from cluster import Cluster, get, until

ROWS = 200_000
COUNTS = ("produced", "in_kafka", "in_influxdb", "in_store")

with Cluster(masters=3) as cluster:

    def status() -> dict[str, Any]:
        return dict(json.loads(cluster.call("crime-demo", "status", "--json").stdout or "{}"))

    def progress() -> None:
        """Waits for more rows in the store, and checks that some are still on their way."""
        before = until("a status", status)["in_store"]
        now = until("more rows", lambda: (now := status()).get("in_store", 0) > before and now)
        print({key: now[key] for key in COUNTS})
        assert now["in_store"] < ROWS, "the rows ran out before the faults did"

    cluster.install("crime-demo", "brokers=3", f"rows={ROWS}", "rate=400")
    progress()
    cluster.answered("crime-demo")
    back_up(cluster, "crime-demo")
    cluster.kill("kafka", "broker-0")
    progress()
    # The job computes all results again.
    restore(cluster, "crime-demo")
    progress()
    for worker in ("worker-0", "worker-1"):
        cluster.kill("spark", worker)
    cluster.crash("agents", 0)
    cluster.crash("masters", cluster.json("status")["leader_id"] - 1)
    progress()
    cluster.kill("crime-demo", "producer-0")
    cluster.kill("crime-demo", "job-0")
    cluster.run("package", "upgrade", "crime-demo", "--set=rate=20000")

    wanted = {**dict.fromkeys(COUNTS, ROWS), "on_map": ROWS * 9 // 10}
    until("all rows", lambda: all(status().get(key, 0) >= count for key, count in wanted.items()))
    final = status()
    assert {key: final[key] for key in wanted} == wanted and final["synthetic"], final
    page = json.loads(get(f"http://{cluster.addresses('crime-demo', 'graph')[0]}/data"))
    assert sum(count for _, count in page["lines"]["THEFT"]) == final["by_type"]["THEFT"]
    reserved = sum(package["mem_bytes"] for package in cluster.json("package", "list")["packages"])
    print(json.dumps({"package": "crime-demo", "memory_limits_mib": reserved >> 20}))
    assert reserved < 8 << 30

    broken = cluster.dir / "broken.csv"
    broken.write_text("Date,Primary Type\n2015-10-18 23:50,THEFT\nyesterday,THEFT\n")
    refused = cluster.call("crime-demo", "load", str(broken))
    assert refused.returncode == 1 and "line 3: `yesterday`" in refused.stderr and status()["loaded"] == ROWS, refused
    cluster.uninstall("crime-demo", "spark", "kafka", "influxdb", "redis")
