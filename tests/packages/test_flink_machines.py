"""A job with 200 MiB of state counts each record once through the loss of its JobManager's machine, an upgrade and a rescale."""

import time

from cluster import Cluster
from tally import Tally

with Cluster(agents=3, agent_flags=["--resources=cpus:2;mem:8GiB;disk:200GiB;ports:[31000-31999]"]) as cluster:
    tally = Tally(cluster, 200)
    cluster.install("flink", "ha=true", "taskmanager.count=2", "taskmanager.mem=2048")
    assert {pod["type"] for pod in cluster.pods("flink")} == {"jobmanager", "taskmanager"}
    job = tally.submit()
    tally.check()

    managers = [pod for pod in cluster.pods("flink") if pod["type"] == "jobmanager"]
    (leader,) = (pod for pod in managers if f"Submitting job 'tally' ({job})" in cluster.run("logs", pod["task"]))
    with cluster.power_cut(leader["host"]):
        began = time.monotonic()
        assert tally.check()["job"] == job
        print(f"the first checkpoint after the power cut took {time.monotonic() - began:.0f} s")
    for name in ("zookeeper", "seaweedfs", "flink"):
        cluster.settle(name)
    tally.check()

    cluster.run("package", "upgrade", "flink", "--set=taskmanager.mem=2100")
    state = tally.check()
    assert state["restored"]["is_savepoint"] and state["job"] != job

    assert "from 1 to 4" in cluster.call("flink", "rescale", state["job"], "5").stderr
    job = cluster.json("flink", "rescale", state["job"], "3")["id"]
    assert tally.check()["job"] == job and tally.rest(f"/jobs/{job}")["vertices"][-1]["parallelism"] == 3
    cluster.uninstall("flink", "seaweedfs", "zookeeper")
