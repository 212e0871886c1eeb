"""librdkafka produces a record for each write, with acks=all, to a topic with three replicas."""

import os
import time
from typing import Any

from system import Ledger, Pods, System, Unavailable
from workload import retry

SIZE = 64 * 1024
TOPIC = "writes"
PARTITIONS = 6


class Driver(System):
    options = ["controller.count=3", "broker.count=3"]
    upgrades = ["broker.retention_hours=100", "broker.retention_hours=200"]
    pods = [Pods("broker", "broker.count", (2, 3), ("add", "remove", "replace")), Pods("controller", "controller.count", (1, 3), ("replace",))]
    mb_per_minute = 70
    timeout = 600

    def prepare(self) -> None:
        self.client = self.library("confluent-kafka==2.16.2", "confluent_kafka")
        self.cluster.run(self.name, "topic", "create", TOPIC, f"--partitions={PARTITIONS}")

    def may_discard_volume(self) -> bool:
        """As the manual says, only one of three controllers can be replaced."""
        pods = retry("the list of pods", self.timeout, self.show)["pods"]
        return sum(pod["type"] == "controller" and pod["state"] != "REMOVING" for pod in pods) == 3

    def settings(self) -> dict[str, Any]:
        return {"bootstrap.servers": ",".join(f"{host}:{port}" for host, port in self.addresses("broker")), "log_level": 0}

    def write(self, ledger: Ledger) -> None:
        errors = []

        def delivered(error: Any, record: Any) -> None:
            if error:
                errors.append(error)
            else:
                ledger.acknowledge(int(record.key()), SIZE)

        producer = self.client.Producer({**self.settings(), "acks": "all", "message.timeout.ms": 15_000})
        while not errors and (number := ledger.next(SIZE)):
            producer.produce(TOPIC, os.urandom(SIZE), str(number), on_delivery=delivered)
            producer.poll(0)
        producer.flush()
        if errors:
            raise Unavailable(str(errors[0]))

    def read(self) -> set[int]:
        consumer = self.client.Consumer({**self.settings(), "group.id": "checker", "enable.auto.commit": False, "enable.partition.eof": True})
        found, unread, deadline = set(), set(range(PARTITIONS)), time.monotonic() + self.timeout
        try:
            consumer.assign([self.client.TopicPartition(TOPIC, partition, self.client.OFFSET_BEGINNING) for partition in unread])
            while unread:
                if time.monotonic() > deadline:
                    raise Unavailable(f"the partitions {unread} cannot be read")
                if (record := consumer.poll(1)) is None:
                    continue
                if not record.error() and len(record.value()) == SIZE:
                    found.add(int(record.key()))
                elif record.error() and record.error().code() == self.client.KafkaError._PARTITION_EOF:
                    unread.discard(record.partition())
        finally:
            consumer.close()
        return found
