"""InfluxDB keeps its points through a kill, and returns from a backup."""

from backups import back_up, restore
from cluster import Cluster, get

with Cluster() as cluster:
    cluster.install("influxdb")
    cluster.run("influxdb", "query", "CREATE DATABASE birds")
    points = "\n".join(f"weight value={n} {n}" for n in range(1, 101))
    get(f"http://{cluster.addresses('influxdb', 'http')[0]}/write?db=birds", points.encode())

    def total() -> int:
        result = cluster.json("influxdb", "query", "--database=birds", "SELECT sum(value) FROM weight")
        return int(result["results"][0]["series"][0]["values"][0][1])

    assert total() == 5050
    cluster.answered("influxdb")
    cluster.kill("influxdb", "server-0")
    cluster.settle("influxdb")
    assert total() == 5050
    back_up(cluster, "influxdb")
    restore(cluster, "influxdb")
    assert total() == 5050
    cluster.uninstall("influxdb")
