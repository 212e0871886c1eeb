"""The Spark job: reads Kafka, counts into InfluxDB, and writes rows and map cells to the store.

Spark repeats a batch with the same number and offsets after a failure. Every write is keyed by one of those, so a
repetition overwrites its own results.
"""

import json
import re
import shutil
from pathlib import Path

import systems
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as f
from stores import store

RESTORED = Path("/data/.proffer-restored")


def write(batch: DataFrame, number: int) -> None:
    batch.persist()
    counts = batch.groupBy("type", (f.floor(f.col("time") / 3600) * 3600).alias("hour")).count().collect()
    escaped = {row.type: re.sub("([ ,=])", r"\\\1", row.type) for row in counts}
    points = [f"crimes,batch={number},type={escaped[row.type]} count={row['count']}i {row.hour}" for row in counts]
    if points:
        cell = f.concat_ws(",", f.floor(f.col("lat") * 100), f.floor(f.col("lon") * 100))
        cells = batch.dropna(subset=["lat", "lon"]).groupBy(cell).count().collect()
        rows = batch.select("position", "json").collect()
        systems.influx("write", "\n".join(points).encode(), precision="s")
        store.write(number, rows, json.dumps(dict(cells)))
    batch.unpersist()


store.create()
systems.select(f'CREATE DATABASE "{systems.NAME}" WITH SHARD DURATION 52w')
# A restored checkpoint would repeat the later batches with other offsets, so all results are computed again.
if RESTORED.exists():
    shutil.rmtree("/data/checkpoint", ignore_errors=True)
    systems.select("DROP MEASUREMENT crimes")
    store.clear()
    RESTORED.unlink()
spark = SparkSession.builder.appName("crime-demo").config("spark.sql.shuffle.partitions", 1).getOrCreate()
source = {
    "kafka.bootstrap.servers": systems.KAFKA,
    "subscribe": systems.NAME,
    "startingOffsets": "earliest",
    "failOnDataLoss": "true",
    "maxOffsetsPerTrigger": "20000",
}
text = f.col("value").cast("string")
reports = spark.readStream.format("kafka").options(**source).load().select(
    f.concat_ws("-", "partition", "offset").alias("position"),
    text.alias("json"),
    f.from_json(text, "time long, type string, lat double, lon double").alias("report"),
)
stream = reports.select("position", "json", "report.*").writeStream.foreachBatch(write)
query = stream.option("checkpointLocation", "/data/checkpoint").trigger(processingTime="2 seconds").start()
Path("/tmp/ready").touch()
query.awaitTermination()
