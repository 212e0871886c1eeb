"""Prometheus scrapes the secured cluster that it runs on, and keeps its samples through a kill."""

import json
import time

from cluster import Cluster, get, until

with Cluster() as cluster:

    def value(expression: str) -> list[str]:
        return [sample["value"][1] for sample in cluster.json("prometheus", "query", expression)]

    token = cluster.run("auth", "token", "create", "prometheus", "--grant=viewer:/", "--quiet")
    cluster.run("secret", "put", "services/prometheus/token", text=token)
    cluster.run("secret", "put", "services/prometheus/ca", text=cluster.run("auth", "ca"))
    master = cluster.env["PROFFER_MASTER"]
    secrets = ("token=services/prometheus/token", "ca=services/prometheus/ca")
    cluster.install("prometheus", "interval=2", f"port={master.split(':')[-1]}", *secrets)
    until("both jobs", lambda: value("up") == ["1", "1"])
    assert value("max(proffer_agents_connected)") == ["2"]
    cluster.answered("prometheus")

    before = time.time()
    cluster.kill("prometheus", "server-0")
    cluster.settle("prometheus")
    assert value(f"max(proffer_agents_connected @ {before})") == ["2"]

    cluster.run("package", "upgrade", "prometheus", f"--set=masters={json.dumps([master])}")
    api = f"http://{cluster.addresses('prometheus', 'ui')[0]}/api/v1"
    assert "dns_sd_configs" not in get(f"{api}/status/config")
    until("the listed master", lambda: [one["health"] for one in json.loads(get(f"{api}/targets"))["data"]["activeTargets"]] == ["up"] * 2)
    cluster.uninstall("prometheus")
