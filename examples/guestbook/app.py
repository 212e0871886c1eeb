"""A guestbook: POST adds an entry in PostgreSQL, and GET lists them and counts the visit in Redis.

It speaks both protocols itself, so that it runs in Python's image without a build.
"""

import socket
import struct
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TABLE = "CREATE TABLE IF NOT EXISTS entries (id serial, text bytea);"


def sql(query: str) -> list[bytes]:
    """Returns the only column of each row."""
    with socket.create_connection(("db", 5432), 10) as connection, connection.makefile("rb") as replies:
        for kind, body in [(b"", b"\0\3\0\0user\0postgres\0"), (b"Q", query.encode())]:
            connection.sendall(kind + struct.pack("!I", len(body) + 5) + body + b"\0")
            rows = []
            while kind != b"Z":
                kind, length = struct.unpack("!cI", replies.read(5))
                body = replies.read(length - 4)
                if kind == b"E":
                    raise RuntimeError(body)
                if kind == b"D":
                    rows.append(body[6:])
    return rows


def count_visit() -> bytes:
    with socket.create_connection(("cache", 6379), 10) as connection, connection.makefile("rb") as replies:
        connection.sendall(b"INCR visits\r\n")
        return replies.readline()[1:].strip()


class Guestbook(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        entries = sql(f"{TABLE} SELECT convert_from(text, 'UTF8') FROM entries ORDER BY id")
        self.respond([b"visit " + count_visit(), *entries])

    def do_POST(self) -> None:
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        sql(f"{TABLE} INSERT INTO entries (text) VALUES (decode('{text.encode().hex()}', 'hex'))")
        self.respond([b"saved"])

    def respond(self, lines: list[bytes]) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(b"\n".join(lines) + b"\n")


ThreadingHTTPServer(("", 8000), Guestbook).serve_forever()
