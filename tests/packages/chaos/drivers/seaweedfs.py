"""boto3 puts an object for each write, with the key of its bucket. Each object has two replicas."""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from system import Ledger, Pods, System, Unavailable

SIZE = 1024 * 1024


def content(number: int) -> bytes:
    return hashlib.shake_128(str(number).encode()).digest(SIZE)


class Driver(System):
    upgrades = ["store.mem=400", "gateway.mem=528", "metadata.mem=528", "store.mem=384", "gateway.mem=512", "metadata.mem=512"]
    pods = [
        Pods("store", "store.count", (2, 3), ("add", "remove", "replace")),
        Pods("metadata", verbs=("replace", "promote")),
        Pods("gateway"),
    ]
    # A store can move only to an agent without one.
    agents = 4
    mb_per_minute = 70

    def prepare(self) -> None:
        self.boto = self.library("boto3", "boto3")
        self.key = self.query(self.name, "bucket", "create", "writes")

    @contextmanager
    def client(self, key: Any = None, gateway: int = -1) -> Iterator[Any]:
        from botocore import config, exceptions

        key = key or self.key
        gateways = [one for one in self.show()["endpoints"] if one["name"] == "s3"]
        if not gateways:
            raise Unavailable("no gateway is started")
        self.turn = getattr(self, "turn", 0) + 1 if gateway < 0 else gateway
        url = "http://{address}:{port}".format(**gateways[self.turn % len(gateways)])
        settings = config.Config(connect_timeout=5, read_timeout=30, retries={"total_max_attempts": 1}, proxies={})
        try:
            yield self.boto.client("s3", "us-east-1", None, False, None, url, key["access_key"], key["secret_key"], config=settings)
        except (exceptions.BotoCoreError, exceptions.ClientError) as error:
            raise Unavailable(str(error)) from error

    def write(self, ledger: Ledger) -> None:
        with self.client() as s3:
            while number := ledger.next(SIZE):
                s3.put_object(Bucket="writes", Key=str(number), Body=content(number))
                ledger.acknowledge(number, SIZE)

    def read(self) -> set[int]:
        with self.client() as s3:
            pages = s3.get_paginator("list_objects_v2").paginate(Bucket="writes")
            numbers = [int(one["Key"]) for page in pages for one in page.get("Contents", [])]
            return {number for number in numbers if s3.get_object(Bucket="writes", Key=str(number))["Body"].read() == content(number)}
