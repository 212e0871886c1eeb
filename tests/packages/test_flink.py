"""With default options, a Flink job keeps its state through kills, upgrades, a stop, a backup and a reinstall."""

import subprocess
from pathlib import Path

from backups import back_up
from cluster import Cluster, until
from java_jobs import FLINK, build
from tally import Tally

RELEASED = "53f72685:crates/workloads/packages/packages/flink"

with Cluster() as cluster:
    tally, jar = Tally(cluster, 8), build(cluster.dir / "sum.jar", "Sum", FLINK)
    run = ("flink", "run", "--class=Sum", "--conf=parallelism.default=2", jar)

    cluster.install("flink")
    assert "sum 5050\n" in cluster.run(*run, "100")
    cluster.answered("flink")
    # Without --conf, the second operator would have a parallelism of 1.
    (job,) = tally.rest("/jobs/overview")["jobs"]
    assert [vertex["parallelism"] for vertex in tally.rest(f"/jobs/{job['jid']}")["vertices"][:2]] == [2, 2]
    failed = cluster.call("flink", "submit", "--class=Absent", jar)
    assert failed.returncode == 1 and "Absent" in failed.stderr, failed

    first = tally.submit()
    tally.check()
    for pod in ("jobmanager-0", "taskmanager-0", "store-0", "coordinator-0"):
        cluster.kill("flink", pod)
    cluster.settle("flink")
    assert tally.check()["job"] == first

    print("An upgrade resumes from a savepoint, also if it is rolled back.")
    cluster.run("package", "upgrade", "flink", "--set=jobmanager.mem=1500", '--set=settings=["pipeline.name=a \'b\' $c"]')
    assert tally.check()["restored"]["is_savepoint"]
    failed = cluster.call("package", "upgrade", "flink", '--set=settings=["taskmanager.memory.managed.size=1tb"]')
    assert failed.returncode == 1, failed
    cluster.settle("flink")
    job = tally.check()["job"]
    failed = cluster.call("package", "upgrade", "flink", '--set=settings=["state.backend.type=rocksbd"]')
    assert failed.returncode == 1 and "rocksbd" in failed.stderr, failed
    cluster.settle("flink")
    assert {"id": job, "state": "RUNNING", "name": "tally"} in cluster.json("flink", "list")["jobs"]
    assert {"key": "pipeline.name", "value": "a 'b' $c"} in tally.rest("/jobmanager/config")

    savepoint = cluster.run("flink", "stop", job).strip()
    assert not tally.running() and cluster.call("flink", "stop", job).returncode == 3
    failed = cluster.call("flink", "submit", "--class=Tally", f"--from={savepoint}-absent", tally.jar, "8", "none")
    assert failed.returncode == 1 and "-absent" in failed.stderr, failed
    job = tally.submit(f"--from={savepoint}")
    tally.check()

    print("The job returns after a reinstall, and its savepoint from a backup.")
    cluster.run("package", "uninstall", "flink")
    cluster.install("flink")
    assert tally.check()["job"] == job

    print("The job continues if the coordinator names checkpoints that the store has deleted, as after a restore.")
    older = str(cluster.dir / "coordinator.tar")
    volume = cluster.pod("flink", "coordinator-0")["volume"]
    cluster.run("package", "pod", "flink", "stop", "coordinator", "0", "--yes")
    cluster.run("volume", "backup", volume, older)
    cluster.run("package", "pod", "flink", "start", "coordinator", "0")
    tally.check()
    tally.check()
    cluster.run("package", "uninstall", "flink")
    cluster.run("volume", "destroy", volume, "--yes")
    until("the deletion", lambda: all(one["name"] != volume for one in cluster.json("volume", "list")["volumes"]))
    cluster.run("volume", "restore", volume, older)
    cluster.install("flink")
    repaired = tally.check()
    assert f"/checkpoints/{job}/chk-" in repaired["restored"]["external_path"], repaired
    cluster.run("flink", "cancel", repaired["job"])
    cluster.run("flink", "resume")
    assert not tally.running()
    back_up(cluster, "flink")
    cluster.run("package", "uninstall", "flink", "--yes", "--delete-data")
    cluster.run("backup", "restore", "services/flink")
    cluster.install("flink")
    tally.submit(f"--from={savepoint}")
    tally.check()
    cluster.run("package", "pod", "flink", "replace", "coordinator", "0", "--accept-data-loss", "--delete-data", "--yes")
    cluster.settle("flink")
    assert cluster.json("flink", "list")["jobs"] == [] and "sum 55\n" in cluster.run(*run, "10")
    cluster.uninstall("flink")

    print("An installation of release 0.5 asks before it loses its jobs, and keeps its ports.")
    released = cluster.dir / "released"
    released.mkdir()
    archive = subprocess.check_output(["git", "-C", str(Path(__file__).resolve().parents[2]), "archive", RELEASED])
    subprocess.run(["tar", "-xC", str(released)], input=archive, check=True)
    cluster.install(str(released))
    addresses = cluster.addresses("flink", "ui")
    refused = cluster.call("package", "upgrade", "flink")
    assert refused.returncode == 2 and "loses all running jobs" in refused.stderr, refused
    cluster.run("package", "upgrade", "flink", "--yes")
    assert cluster.addresses("flink", "ui") == addresses and "sum 55\n" in cluster.run(*run, "10")
    cluster.uninstall("flink")
