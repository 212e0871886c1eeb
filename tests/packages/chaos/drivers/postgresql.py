"""psql commits a row for each write, and overwrites one of 64 large values in the same transaction."""

import os

from system import Client, Ledger, Pods, System

SIZE = 256 * 1024
PSQL = ["psql", "--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"]
SCHEMA = """
create table writes (number bigint primary key);
create table large (slot int primary key, number bigint, value text);
alter table large alter value set storage external
"""
WRITE = """begin;
insert into writes values ({number});
insert into large values ({number} % 64, {number}, '{value}')
    on conflict (slot) do update set number = excluded.number, value = excluded.value where large.number < excluded.number;
commit;
\\echo committed"""
READ = f"""
select w.number from writes w join large l on l.slot = w.number % 64 and l.number >= w.number
where l.slot in (select slot from large where length(value) = {SIZE} offset 0)
"""


class Driver(System):
    options = ["servers=2"]
    upgrades = ["mem=640", "mem=512"]
    pods = [Pods("server", "servers", (1, 2), ("add", "remove", "replace", "promote"))]

    def env(self) -> dict[str, str]:
        hosts, ports = zip(*self.addresses("sql"))
        return {
            "PATH": os.environ["PATH"],
            "PGHOST": ",".join(hosts),
            "PGPORT": ",".join(map(str, ports)),
            "PGUSER": "postgres",
            "PGPASSWORD": (self.show()["secrets"] or {}).get("password", ""),
            "PGTARGETSESSIONATTRS": "read-write",
            "PGCONNECT_TIMEOUT": "5",
        }

    def may_discard_volume(self) -> bool:
        # Replacing the only server is a request for an empty database.
        return sum(pod["state"] != "REMOVING" for pod in self.show()["pods"]) > 1

    def prepare(self) -> None:
        self.output([*PSQL, "--command", SCHEMA], self.env())

    def write(self, ledger: Ledger) -> None:
        with Client(PSQL, self.env()) as psql:
            while number := ledger.next(SIZE):
                # A warning that the commit is only local is not an acknowledgement.
                psql.request(WRITE.format(number=number, value=os.urandom(SIZE // 2).hex()), ["committed"])
                ledger.acknowledge(number, SIZE)

    def read(self) -> set[int]:
        return set(map(int, self.output([*PSQL, "--command", READ], self.env()).split()))
