"""A Spark job writes to the package seaweedfs and reads from it, with a key that the installation has created."""

from cluster import Cluster

JOB = """
from pyspark.sql import SparkSession
spark = SparkSession.builder.getOrCreate()
spark.range(101, numPartitions=2).write.parquet("s3a://services--spark/numbers")
print(spark.read.parquet("s3a://services--spark/numbers").groupBy().sum().first()[0])
"""

with Cluster() as cluster:
    cluster.install("spark", "s3.enabled=true", "worker.count=1")
    job = cluster.dir / "job.py"
    job.write_text(JOB)
    assert cluster.run("spark", "submit", str(job)) == "5050\n"
    assert "_SUCCESS" in cluster.run("seaweedfs", "shell", "fs.ls", "/buckets/services--spark/numbers")
    cluster.uninstall("spark", "seaweedfs")
