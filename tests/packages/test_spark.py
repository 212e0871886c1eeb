"""A Spark job gives the right result although the master and a worker are killed, and returns its own exit code."""

import subprocess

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
    library = ("--conf=spark.jars.packages=org.example:main:1", "--conf=spark.jars.ivySettings=/opt/spark/examples/ivy.xml")
    assert "org.example_main-1.jar" in cluster.run("spark", "submit", *library, str(job))
    cluster.uninstall("spark")
