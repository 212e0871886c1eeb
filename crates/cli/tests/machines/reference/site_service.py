"""Both services of the reference site. `/` and `/large` call the second service by name, and `/rows/N` stores a row in the database."""

import random
import signal
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

TIMEOUT_S = 3


def store(row: int) -> None:
    with socket.create_connection(("db", 6379), TIMEOUT_S) as database:
        database.sendall(b"SADD rows %d\r\n" % row)
        if not database.recv(100).startswith(b":"):
            raise OSError("the database refused the row")


class Handler(BaseHTTPRequestHandler):
    timeout = TIMEOUT_S

    def do_GET(self) -> None:
        body = b"only-for-the-shop\n" * 50_000 if self.path == "/body" else b""
        try:
            if self.path in ("/", "/large"):
                # Only one address is tried, so that a dead one shows as a failure and not as a delay.
                address = random.choice(socket.gethostbyname_ex("api")[2])
                path = "/body" if self.path == "/large" else "/health"
                with urlopen(f"http://{address}:8080{path}", timeout=TIMEOUT_S) as response:
                    body = response.read()
            elif self.path.startswith("/rows/"):
                store(int(self.path.removeprefix("/rows/")))
            self.send_response_only(200)
        except OSError as error:
            self.send_response_only(500, str(error))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    # Open requests are completed after SIGTERM.
    daemon_threads = False
    request_queue_size = 128
    timeout = 0.2


# `HTTPServer` would look up its own name, and the test machines have no outside DNS.
socket.getfqdn = lambda name="": name
signals: list[int] = []
signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
with Server(("", 8080), Handler) as server:
    while not signals:
        server.handle_request()
