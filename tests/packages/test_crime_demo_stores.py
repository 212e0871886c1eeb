"""The demo stores each row once in HDFS and in Cassandra, as their own clients confirm, although store and job are killed."""

import json
from typing import Any

from backups import back_up, restore
from cluster import Cluster, get, until

ROWS = 10_000
WANTED = {"produced": ROWS, "in_kafka": ROWS, "in_influxdb": ROWS, "in_store": ROWS, "on_map": ROWS * 9 // 10}

with Cluster(agents=1) as cluster:

    def status() -> dict[str, Any]:
        return dict(json.loads(cluster.call("crime-demo", "status", "--json").stdout or "{}"))

    for store in ("hdfs", "cassandra"):
        cluster.install("crime-demo", f"store={store}", f"rows={ROWS}", "rate=100")
        assert "redis" not in [package["name"] for package in cluster.json("package", "list")["packages"]]
        assert until("the first rows", lambda: status().get("in_store")) < ROWS, "the rows ran out before the faults"
        cluster.answered(f"crime-demo store={store}")
        back_up(cluster, "crime-demo")
        cluster.kill(store, max(cluster.pods(store), key=lambda pod: pod["leads"])["name"])
        cluster.kill("crime-demo", "job-0")
        cluster.settle(store)
        cluster.settle("crime-demo")
        restore(cluster, "crime-demo")
        cluster.run("package", "upgrade", "crime-demo", "--set=rate=20000")

        final = until("all rows", lambda: (now := status()).get("on_map", 0) >= WANTED["on_map"] and now["in_store"] >= ROWS and now)
        assert {key: final[key] for key in WANTED} == WANTED and final["synthetic"], final
        if store == "cassandra":
            assert f" {ROWS}\n" in cluster.run("cassandra", "cqlsh", "-e", f"SELECT count(*) FROM {final['name']}.reports")
        else:
            lines = cluster.run("hdfs", "dfs", "-cat", f"/{final['name']}/reports/*").splitlines()
            assert len(lines) == ROWS and sum(json.loads(line)["type"] == "THEFT" for line in lines) == final["by_type"]["THEFT"]
        page = json.loads(get(f"http://{cluster.addresses('crime-demo', 'graph')[0]}/data"))
        assert sum(page["cells"].values()) == WANTED["on_map"] and page["store"].lower() == store
        for name in ("crime-demo", store):
            cluster.run("package", "uninstall", name, "--yes", "--delete-data")
    cluster.uninstall("spark", "kafka", "influxdb")
