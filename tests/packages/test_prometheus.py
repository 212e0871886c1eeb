"""Prometheus scrapes the secured cluster that it runs on, and keeps its samples through a kill and a restore."""

import json
import time

from backups import back_up, restore
from cluster import Cluster, get, until

with Cluster() as cluster:

    def value(expression: str) -> list[str]:
        return [sample["value"][1] for sample in cluster.json("prometheus", "query", expression)]

    master = cluster.env["PROFFER_MASTER"]
    cluster.install("prometheus", "interval=2")
    until("both jobs", lambda: value("up") == ["1", "1"])
    assert value("max(proffer_agents_connected)") == ["2"]
    cluster.answered("prometheus")

    serve = "printf 'orders 7\\nproffer_agents_connected 9\\n' >stats; exec python3 -m http.server -b $HOST $PORT0"
    labels = {"prometheus.io/scrape": "true", "prometheus.io/path": "/stats"}
    cluster.run("service", "add", "-", "--wait", text=json.dumps({"id": "shop", "cmd": serve, "cpus": 0.1, "labels": labels}))
    until("the service's metric", lambda: value('orders{job="/shop"}') == ["7"])
    assert value("max(proffer_agents_connected)") == ["2"]
    rules = "groups:\n- name: shop\n  rules:\n  - {record: 'orders:twice', expr: 2 * orders}\n"
    cluster.run("package", "upgrade", "prometheus", f"--set=rules={rules}")
    until("the rule", lambda: value("orders:twice") == ["14"])
    task = cluster.pod("prometheus", "server-0")["task"]
    assert cluster.call("package", "upgrade", "prometheus", "--set=rules=groups: 1", "--timeout=10s").returncode != 0
    assert cluster.pod("prometheus", "server-0")["task"] == task
    cluster.run("package", "rollback", "prometheus")

    cluster.install("grafana", "image=test/not-grafana:1", "influxdb=false")
    sources = cluster.run("exec", "grafana", "--", "cat", "/etc/grafana/provisioning/datasources/proffer.yaml")
    (source,) = json.loads(sources)["datasources"]
    assert json.loads(get(f"{source['url']}/api/v1/query?query=orders"))["data"]["result"][0]["value"][1] == "7"
    cluster.run("package", "uninstall", "grafana", "--yes", "--delete-data")
    cluster.run("service", "remove", "shop", "--wait")

    before = time.time()
    cluster.kill("prometheus", "server-0")
    cluster.settle("prometheus")
    assert value(f"max(proffer_agents_connected @ {before})") == ["2"]
    back_up(cluster, "prometheus")
    restore(cluster, "prometheus")
    assert value(f"max(proffer_agents_connected @ {before})") == ["2"]

    cluster.run("package", "upgrade", "prometheus", f"--set=masters={json.dumps([master])}")
    api = f"http://{cluster.addresses('prometheus', 'ui')[0]}/api/v1"
    assert "dns_sd_configs" not in get(f"{api}/status/config")
    until("the listed master", lambda: [one["health"] for one in json.loads(get(f"{api}/targets"))["data"]["activeTargets"]] == ["up"] * 2)
    assert "package.services.prometheus" in cluster.run("auth", "status")
    cluster.uninstall("prometheus")
    assert "package.services.prometheus" not in cluster.run("auth", "status")
