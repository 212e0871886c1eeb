"""redis-cli adds each write to a set, and overwrites one of 64 large values in the same transaction."""

import os

from system import Client, Ledger, Pods, System, Unavailable

SIZE = 64 * 1024


class Driver(System):
    options = ["fsync=always", "auth=true", "mem=512"]
    upgrades = ["mem=640", "mem=512"]
    pods = [Pods("server", verbs=("replace",))]
    agents = 2
    replicated = False

    def cli(self) -> tuple[list[str], dict[str, str]]:
        host, port = self.addresses("redis")[0]
        env = {"PATH": os.environ["PATH"], "REDISCLI_AUTH": (self.show()["secrets"] or {}).get("password", "")}
        return ["redis-cli", "-e", "-h", host, "-p", str(port)], env

    def write(self, ledger: Ledger) -> None:
        with Client(*self.cli()) as cli:
            while number := ledger.next(SIZE):
                commands = f"MULTI\nSET large:{number % 64} {os.urandom(SIZE // 2).hex()}\nSADD writes {number}\nEXEC"
                cli.request(commands, ["OK", "QUEUED", "QUEUED", "OK", "1"])
                ledger.acknowledge(number, SIZE)

    def read(self) -> set[int]:
        argv, env = self.cli()
        intact = {slot for slot in range(64) if self.output([*argv, "STRLEN", f"large:{slot}"], env).strip() == str(SIZE)}
        members = self.output([*argv, "SMEMBERS", "writes"], env).split()
        if not all(map(str.isdigit, members)):
            raise Unavailable(" ".join(members))
        return {number for number in map(int, members) if number % 64 in intact}
