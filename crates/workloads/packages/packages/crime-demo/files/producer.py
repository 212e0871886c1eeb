"""producer.py RATE: sends the loaded rows to Kafka, each exactly once.

Row n goes to partition n % PARTITIONS, and the producer is idempotent. So the end offsets tell a restarted producer
which rows Kafka has.
"""

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Optional

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import NewTopic
from systems import KAFKA, NAME, PARTITIONS

# A failed send ends the process, so these only have to outlast a broker's restart.
PATIENCE_MS = 600_000


def create_topic() -> bool:
    admin = KafkaAdminClient(bootstrap_servers=KAFKA)
    is_new = NAME not in admin.list_topics()
    if is_new:
        replicas = min(3, len(KAFKA.split(",")))
        settings = {"min.insync.replicas": "2" if replicas == 3 else "1"}
        admin.create_topics([NewTopic(NAME, PARTITIONS, replicas, topic_configs=settings)])
    admin.close()
    return is_new


def settled_offsets() -> list[int]:
    """The end offsets, once the last writes of an earlier producer are replicated."""
    consumer = KafkaConsumer(bootstrap_servers=KAFKA)
    partitions = [TopicPartition(NAME, number) for number in range(PARTITIONS)]
    before = None
    while (ends := consumer.end_offsets(partitions)) != before:
        before = ends
        time.sleep(5)
    consumer.close()
    return [ends[partition] for partition in partitions]


def loaded() -> Iterator[Optional[bytes]]:
    """All rows in order, forever; None when there is no new one."""
    done = 0
    while True:
        for path in sorted(Path("/data/input").glob("*"))[done:]:
            with path.open("rb") as file:
                yield from (line.rstrip() for line in file)
            done += 1
        yield None


def record(acknowledged: int) -> None:
    Path("/data/produced.new").write_text(str(acknowledged))
    Path("/data/produced.new").rename("/data/produced")


def main(rate: int) -> None:
    ends = [0] * PARTITIONS if create_topic() else settled_offsets()
    producer = KafkaProducer(
        bootstrap_servers=KAFKA, acks="all", enable_idempotence=True, linger_ms=20, max_block_ms=PATIENCE_MS,
        delivery_timeout_ms=PATIENCE_MS, metadata_max_age_ms=5000,
    )
    number, acknowledged, pending, due = 0, sum(ends), [], time.monotonic()
    record(acknowledged)
    Path("/tmp/ready").touch()
    for row in loaded():
        if row is not None:
            offset, partition = divmod(number, PARTITIONS)
            number += 1
            if offset >= ends[partition]:
                pending.append(producer.send(NAME, row, partition=partition))
        if row is None or len(pending) >= min(2000, rate / 4):
            if pending:
                acknowledged += len([future.get() for future in pending])
                record(acknowledged)
            due = max(due + (len(pending) / rate or 0.25), time.monotonic())
            pending.clear()
            time.sleep(max(0, due - time.monotonic()))


main(int(sys.argv[1]))
