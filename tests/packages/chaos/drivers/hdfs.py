"""HdfsCLI creates and closes a file for each write, through WebHDFS. Each block has two replicas."""

import hashlib
from typing import Any

from system import Ledger, Pods, System, Unavailable

SIZE = 2 * 1024 * 1024


def content(number: int) -> bytes:
    return hashlib.sha256(str(number).encode()).digest() * (SIZE // 32)


class Driver(System):
    options = ["data.count=3"]
    upgrades = ["name.mem=800", "data.mem=544", "journal.mem=416", "name.mem=768", "data.mem=512", "journal.mem=384"]
    pods = [
        Pods("data", "data.count", (2, 3), ("add", "remove", "replace")),
        Pods("name", verbs=("replace", "promote")),
        Pods("journal", verbs=("replace",)),
    ]
    mb_per_minute = 70
    timeout = 600

    def prepare(self) -> None:
        self.client = self.library("hdfs==2.7.3", "hdfs")

    def connect(self) -> Any:
        urls = ";".join(f"http://{host}:{port}" for host, port in self.addresses("ui"))
        return self.client.InsecureClient(urls, user="hadoop", timeout=30)

    def write(self, ledger: Ledger) -> None:
        files = self.connect()
        try:
            while number := ledger.next(SIZE):
                files.write(f"/writes/{number}", content(number), replication=2)
                ledger.acknowledge(number, SIZE)
        except (OSError, self.client.HdfsError) as error:
            raise Unavailable(str(error)) from error

    def read(self) -> set[int]:
        files = self.connect()

        def is_intact(number: int) -> bool:
            try:
                with files.read(f"/writes/{number}") as file:
                    return bool(file.read() == content(number))
            except self.client.HdfsError as error:
                if error.exception == "BlockMissingException":
                    return False
                raise

        try:
            closed = [int(name) for name, status in files.list("/writes", status=True) if status["length"] == SIZE]
            return set(filter(is_intact, closed))
        except (OSError, self.client.HdfsError) as error:
            raise Unavailable(str(error)) from error
