"""A Flink job gives the right result, and again after the JobManager and the TaskManager are killed."""

import base64
import json
from pathlib import Path

from cluster import Cluster, get, until

with Cluster() as cluster:
    cluster.install("flink")
    jar = str(cluster.dir / "sum.jar")
    task = cluster.pod("flink", "jobmanager-0")["task"]
    Path(jar).write_bytes(base64.b64decode(cluster.run("exec", task, "--", "base64", "/opt/flink/examples/sum.jar")))
    run = ("flink", "run", "--class=Sum", "--conf=parallelism.default=2", jar)
    assert "sum 5050\n" in cluster.run(*run, "100")
    cluster.answered("flink")
    api = f"http://{cluster.addresses('flink', 'ui')[0]}"
    # Without --conf, the second operator would have a parallelism of 1.
    (job,) = json.loads(get(f"{api}/jobs/overview"))["jobs"]
    assert [vertex["parallelism"] for vertex in json.loads(get(f"{api}/jobs/{job['jid']}"))["vertices"][:2]] == [2, 2]

    for command in ("upgrade flink --set=jobmanager.mem=1100", "pod flink restart jobmanager 0", "uninstall flink"):
        refused = cluster.call("package", *command.split())
        assert refused.returncode == 2 and "loses all running jobs" in refused.stderr, refused
    assert "loses all running jobs" in cluster.call("agent", "drain", cluster.pod("flink", "jobmanager-0")["host"]).stderr
    assert cluster.pod("flink", "jobmanager-0")["task"] == task

    cluster.kill("flink", "jobmanager-0")
    cluster.kill("flink", "taskmanager-0")
    cluster.settle("flink")
    until("the slots", lambda: json.loads(get(f"{api}/overview"))["slots-available"] == 2)
    assert "sum 55\n" in cluster.run(*run, "10")
    cluster.uninstall("flink")
