"""A Spark job gives the right result although the master and a worker are killed, and returns its own exit code."""

import subprocess
import threading
import zipfile
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

from backups import back_up, restore
from cluster import PROFFER, Cluster

JOB = """
import sys, time
from pyspark.sql import SparkSession
context = SparkSession.builder.getOrCreate().sparkContext
print(context.parallelize(range(101), 2).sum(), sys.argv[1:], flush=True)
print(context.parallelize(range(40), 40).map(lambda n: time.sleep(1) or n).sum(), flush=True)
sys.exit(7)
"""

with Cluster() as cluster:
    cluster.install("spark")
    job = cluster.dir / "my job.py"
    job.write_text(JOB)
    submit = [PROFFER, "spark", "submit", "--conf", "spark.app.name=a b", str(job), "two words", "-x"]
    with subprocess.Popen(submit, env=cluster.env, stdout=subprocess.PIPE, text=True) as running:
        assert running.stdout is not None
        assert running.stdout.readline() == "5050 ['two words', '-x']\n"
        cluster.answered("spark")
        back_up(cluster, "spark")
        cluster.kill("spark", "master-0")
        cluster.kill("spark", "worker-0")
        assert running.stdout.read() == "780\n"
    assert running.returncode == 7
    cluster.settle("spark")
    # The backup names an application and a worker that no longer exist.
    restore(cluster, "spark")

    # The image's user has no home, where downloads go by default.
    job.write_text("import pyspark; print(pyspark.SparkContext().getConf().get('spark.jars'))")
    repository = cluster.dir / "repository"
    (repository / "org/example/main/1").mkdir(parents=True)
    zipfile.ZipFile(repository / "org/example/main/1/main-1.jar", "w").close()
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=repository)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        library = ("--conf=spark.jars.packages=org.example:main:1", f"--conf=spark.jars.repositories=http://127.0.0.1:{server.server_port}")
        assert "org.example_main-1.jar" in cluster.run("spark", "submit", *library, str(job))
        server.shutdown()
    cluster.uninstall("spark")
