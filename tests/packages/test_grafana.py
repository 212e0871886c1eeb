"""Grafana is not run. Its rendered files name a real InfluxDB, which answers each query of the dashboard."""

import json
import re
import time
from typing import Any
from urllib.parse import urlencode

from backups import back_up, restore
from cluster import Cluster, get

IMAGE = "image=test/not-grafana:1"
# Those of crime-demo's job: one point per batch, type and hour.
HOUR = int(time.time()) // 3600 * 3600 - 7200
POINTS = f"""crimes,batch=0,type=THEFT count=3i {HOUR}
crimes,batch=1,type=THEFT count=4i {HOUR}
crimes,batch=1,type=THEFT count=1i {HOUR + 3600}
crimes,batch=1,type=ASSAULT count=2i {HOUR}
crimes,batch=1,type=BATTERY count=5i {HOUR}"""

with Cluster() as cluster:
    cluster.install("influxdb", IMAGE)
    cluster.run("influxdb", "query", "CREATE DATABASE crimes_0123abcd")
    get(f"http://{cluster.addresses('influxdb', 'http')[0]}/write?db=crimes_0123abcd&precision=s", POINTS.encode())
    cluster.install("grafana", IMAGE)

    def read(path: str) -> Any:
        return json.loads(cluster.run("exec", cluster.pod("grafana", "server-0")["task"], "--", "cat", path))

    (source,) = read("/etc/grafana/provisioning/datasources/proffer.yaml")["datasources"]
    (provider,) = read("/etc/grafana/provisioning/dashboards/proffer.yaml")["providers"]
    dashboard = read(provider["options"]["path"] + "/crimes.json")

    def series(owner: Any, query: str) -> Any:
        assert owner["datasource"] == {"type": source["type"], "uid": source["uid"]}
        return json.loads(get(f"{source['url']}/query?{urlencode({'q': query})}"))["results"][0]["series"]

    (variable,) = dashboard["templating"]["list"]
    names = series(variable, variable["query"])[0]["values"]
    (database,) = (name for (name,) in names if re.search(variable["regex"].strip("/"), name))
    counts = {}
    for panel in dashboard["panels"]:
        query = panel["targets"][0]["query"].replace("${" + variable["name"] + "}", database)
        query = query.replace("$timeFilter", "time >= now() - 3d AND time <= now()").replace("$__interval", "1h")
        counts[panel["title"]] = {one["tags"]["type"]: [n for _, n in one["values"] if n] for one in series(panel, query)}
    assert counts == {
        "Thefts and assaults": {"THEFT": [7, 1], "ASSAULT": [2]},
        "Reports by type": {"THEFT": [8], "ASSAULT": [2], "BATTERY": [5]},
    }, counts

    password = cluster.run("grafana", "password")
    assert re.fullmatch("[A-Za-z0-9]{32}\n", password)
    cluster.kill("grafana", "server-0")
    cluster.settle("grafana")
    assert cluster.run("grafana", "password") == password
    cluster.run("exec", "grafana", "--", "sh", "-c", "echo 7 > /var/lib/grafana/grafana.db")
    back_up(cluster, "grafana")
    restore(cluster, "grafana")
    assert read("/var/lib/grafana/grafana.db") == 7 and cluster.run("grafana", "password") == password
    assert "would stop grafana" in cluster.call("package", "uninstall", "influxdb").stderr
    cluster.uninstall("grafana", "influxdb")
