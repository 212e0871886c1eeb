"""A notebook computes on the Spark cluster."""

from cluster import Cluster
from notebook import compute

CELL = """
from pyspark.sql import SparkSession
spark = SparkSession.builder.getOrCreate()
spark.sparkContext.master, spark.range(101).groupBy().sum().first()[0]
"""

with Cluster() as cluster:
    cluster.install("jupyter", "spark.enabled=true", "mem=2048")
    value = compute(cluster, CELL)
    assert value == f"('spark://{cluster.addresses('spark', 'master')[0]}', 5050)\n", value
    cluster.answered("jupyter spark.enabled=true")
    cluster.uninstall("jupyter", "spark")
