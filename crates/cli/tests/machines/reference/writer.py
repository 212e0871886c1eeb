"""Commits rows over one connection, which it reopens only when that fails. Prints the time of each acknowledgement."""

import os
import subprocess
import time
from contextlib import suppress

PSQL = ["psql", "-XAtq", "--set=ON_ERROR_STOP=1", os.environ["URL"] + "?connect_timeout=3&options=--statement_timeout%3D5s"]

while True:
    with suppress(OSError), subprocess.Popen(PSQL, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as psql:
        assert psql.stdin and psql.stdout
        while True:
            row = time.time_ns()
            psql.stdin.write(b"insert into rows values (%d);\n\\echo committed\n" % row)
            if psql.stdout.readline() != b"committed\n":
                break
            print(row, time.time_ns() // 1_000_000, flush=True)
            time.sleep(0.1)
    time.sleep(0.3)
