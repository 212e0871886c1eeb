"""load.py file PATH [mdy|dmy] | generate COUNT: adds rows to the producer's input, all or none."""

import fcntl
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import rows
import systems

INPUT = Path("/data/input")


def append(new: Iterator[rows.Row]) -> int:
    INPUT.mkdir(exist_ok=True)
    with open("/data/lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        partial, count = Path("/data/partial"), 0
        with partial.open("w") as file:
            for count, row in enumerate(new, 1):
                file.write(json.dumps(row, separators=(",", ":")) + "\n")
            file.flush()
            os.fsync(file.fileno())
        partial.rename(INPUT / f"{len(list(INPUT.iterdir())):06}-{count}")
        os.fsync(os.open(INPUT, os.O_RDONLY))
    return count


def main(mode: str, source: str, order: str = "") -> None:
    if mode == "generate":
        if not source.isdecimal() or int(source) > 5_000_000:
            sys.exit(f"`{source}` is not a number of rows from 0 to 5000000")
        count = append(rows.generate(int(source)))
        if count:
            systems.influx("write", b"synthetic rows=%di" % count)
        print(f"generated {count} synthetic rows; they are not real reports", file=sys.stderr)
    elif order not in ("", "mdy", "dmy"):
        sys.exit("--dates must be mdy or dmy")
    else:
        try:
            print(f"loaded {append(rows.read(Path(source), order))} rows", file=sys.stderr)
        except rows.Invalid as error:
            sys.exit(f"{Path(source).name}: {error}\nno row was loaded")


main(*sys.argv[1:])
