"""The manual's examples for Kafka and Spark run as printed."""

import os
import subprocess
from pathlib import Path

from cluster import PROFFER, Cluster
from java_jobs import SPARK, build

MANUAL = (Path(__file__).parents[2] / "docs/packages.md").read_text("utf-8")
JOB = """
import sys
from pyspark.sql import SparkSession
print(sys.argv[1], SparkSession.builder.getOrCreate().sparkContext.parallelize(range(101)).sum())
"""

with Cluster() as cluster:

    def example(heading: str) -> str:
        script = MANUAL.split(f"### {heading}\n")[1].split("```sh\n")[1].split("```")[0]
        env = {**cluster.env, "PATH": f"{Path(PROFFER).parent}:{os.environ['PATH']}"}
        return subprocess.check_output(["sh", "-exc", script], env=env, cwd=cluster.dir, stdin=subprocess.DEVNULL, text=True)

    assert example("Kafka").endswith("\nhello\n")
    cluster.uninstall("kafka")

    (cluster.dir / "job.py").write_text(JOB)
    build(cluster.dir / "job.jar", "Main", SPARK)
    printed = example("Spark")
    assert "\n2026-01-01 5050\n" in printed and printed.endswith("\nsum 5050\n"), printed
    cluster.uninstall("spark")
