"""A notebook computes on the Spark cluster, whose image has another version of Python."""

from cluster import Cluster
from notebook import compute

CELL = """
import sqlite3, ssl
from pyspark.sql import SparkSession, functions
spark = SparkSession.builder.getOrCreate()
numbers = spark.createDataFrame([(n,) for n in range(101)], ["n"])
doubled = numbers.select(functions.udf(lambda n: 2 * n, "long")("n"))
# These modules need shared libraries.
native = spark.sparkContext.parallelize([0]).map(lambda _: (sqlite3.sqlite_version, ssl.OPENSSL_VERSION)).first()
assert native == (sqlite3.sqlite_version, ssl.OPENSSL_VERSION), native
spark.sparkContext.master, numbers.groupBy().sum().first()[0], doubled.groupBy().sum().first()[0]
"""

with Cluster() as cluster:
    cluster.install("jupyter", "spark.enabled=true", "mem=2048")
    value = compute(cluster, CELL)
    assert value == f"('spark://{cluster.addresses('spark', 'master')[0]}', 5050, 10100)\n", value
    cluster.answered("jupyter spark.enabled=true")
    pods = [cluster.pod("jupyter", "server-0"), cluster.pod("spark", "worker-0")]
    ours, theirs = (cluster.run("exec", pod["task"], "--", "python3", "--version").split(".")[1] for pod in pods)
    assert ours != theirs
    cluster.uninstall("jupyter", "spark")
