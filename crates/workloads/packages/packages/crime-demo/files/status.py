"""status.py [--json]: asks each system how many rows it has."""

import json
import os
import sys
from pathlib import Path

import stores
import systems
from kafka import KafkaConsumer, TopicPartition
from kafka.errors import KafkaError

try:
    types = systems.by_type()
    # By default it waits five minutes for a broker that has just failed.
    consumer = KafkaConsumer(bootstrap_servers=systems.KAFKA, request_timeout_ms=15000)
    ends = consumer.end_offsets([TopicPartition(systems.NAME, number) for number in range(systems.PARTITIONS)])
    status = {
        "name": systems.NAME,
        "store": os.environ["STORE"],
        "synthetic": systems.is_synthetic(),
        "loaded": sum(int(path.name.split("-")[1]) for path in Path("/data/input").glob("*")),
        "produced": int(Path("/data/produced").read_text()),
        "in_kafka": sum(ends.values()),
        "in_influxdb": sum(types.values()),
        "in_store": stores.store.count(),
        "on_map": sum(stores.cells().values()),
    }
except (OSError, KafkaError) as error:
    sys.exit(f"a system of the pipeline does not respond: {error}\n  `proffer package list` shows their status")
if "--json" in sys.argv:
    print(json.dumps({**status, "by_type": types}))
else:
    for key, value in {**status, **{f"  {kind}": count for kind, count in types.items()}}.items():
        print(f"{key:36} {value}")
