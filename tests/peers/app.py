"""The application of the benchmarks, on port 8080. It repeats nothing, so every fault reaches the client.

GET /             its version and a random id
GET /a/b          the answer of the service `a` to GET /b
GET /write/N/ROW  inserts ROW into database N of $DATABASES on a new connection, and answers with that server's start time
GET /rows/N       the rows of that database
"""

import os
import random
import signal
import socket
import socketserver
import sys
from contextlib import closing

IDENTITY = f"{os.environ.get('VERSION')} {os.urandom(6).hex()}"
TIMEOUT_S = 2


def forward(service: str, path: list[str]) -> str:
    address = random.choice(socket.getaddrinfo(service, 8080, socket.AF_INET, socket.SOCK_STREAM))[4]
    with socket.create_connection(address[:2], TIMEOUT_S) as connection:
        connection.sendall(f"GET /{'/'.join(path)} HTTP/1.0\r\n\r\n".encode())
        head, _, body = connection.makefile(newline="").read().partition("\r\n\r\n")
    if not head.startswith("HTTP/1.0 200"):
        raise OSError(f"{service}: {body or 'no answer'}")
    return body


def query(database: str, statement: str) -> str:
    import psycopg2

    url = os.environ["DATABASES"].split()[int(database)]
    with closing(psycopg2.connect(url, connect_timeout=TIMEOUT_S, tcp_user_timeout=TIMEOUT_S * 1000)) as connection, connection:
        cursor = connection.cursor()
        cursor.execute(statement)
        return str(cursor.fetchone()[0])


def answer(path: list[str]) -> str:
    match path:
        case ["write", database, row]:
            return query(database, f"create table if not exists rows (n int); insert into rows values ({int(row)}) returning pg_postmaster_start_time()")
        case ["rows", database]:
            return query(database, "select array_agg(n) from rows")
        case [service, *rest]:
            return forward(service, rest)
    return IDENTITY


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        # A health check only connects.
        if not (request := self.rfile.readline().decode()):
            return
        while self.rfile.readline().strip():
            pass
        try:
            status, body = 200, answer([part for part in request.split()[1].split("/") if part])
        except Exception as error:
            status, body = 502, str(error)
        self.wfile.write(f"HTTP/1.0 {status} -\r\n\r\n{body}".encode())


class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 128


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
# Closing the server waits for the requests in progress.
with Server(("", 8080), Handler) as server:
    server.serve_forever()
