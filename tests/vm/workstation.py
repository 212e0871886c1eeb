"""What the test serves to the machines: release files, images, and a ledger that no power cut affects."""

import hashlib
import io
import json
import tarfile
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import BaseRequestHandler, StreamRequestHandler, ThreadingTCPServer
from threading import Thread

from machine import REGISTRY, WORKSTATION, Debian

FILES = f"http://{WORKSTATION}/files"
BUSYBOX, POSTGRES = f"{REGISTRY}/busybox:1", f"{REGISTRY}/library/postgres:15"
LEDGER_PORT = 7000
# A path for bash.
LEDGER = f"/dev/tcp/{WORKSTATION}/{LEDGER_PORT}"
OCI = "application/vnd.oci.image"


def serve(port: int, handler: type[BaseRequestHandler]) -> None:
    server = ThreadingTCPServer((WORKSTATION, port), handler)
    server.daemon_threads = True
    Thread(target=server.serve_forever, daemon=True).start()


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def busybox_image(debian: Debian) -> dict[str, bytes]:
    """The contents of an image for this architecture, by digest and by tag."""
    contents = {}

    def add(kind: str, content: bytes) -> dict[str, object]:
        contents[digest(content)] = content
        return {"mediaType": f"{OCI}.{kind}", "digest": digest(content), "size": len(content)}

    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.add(debian.dir / "initramfs/busybox", "busybox")
    layer = add("layer.v1.tar", archive.getvalue())
    config = {"architecture": debian.architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
    parts = {"config": add("config.v1+json", json.dumps(config).encode()), "layers": [layer]}
    manifest = json.dumps({"schemaVersion": 2, "mediaType": f"{OCI}.manifest.v1+json", **parts}).encode()
    return {**contents, "1": manifest, digest(manifest): manifest}


def serve_downloads(files: dict[str, Path], debian: Debian, storage: Path | None) -> None:
    """`storage` is that of `cargo xtask images`."""
    busybox = busybox_image(debian)

    def find(path: str) -> bytes:
        match path.split("/")[1:]:
            case ["files", name]:
                return files[name].read_bytes()
            case ["v2", ""]:
                return b"{}"
            case ["v2", "busybox", _, reference]:
                return busybox[reference]
            case ["v2", "library", name, _, reference] if storage:
                root = storage / "docker/registry/v2"
                if ":" not in reference:
                    reference = (root / f"repositories/library/{name}/_manifests/tags/{reference}/current/link").read_text()
                return (root / f"blobs/sha256/{reference[7:9]}/{reference[7:]}/data").read_bytes()
        raise KeyError(path)

    class Downloads(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            try:
                content = find(self.path)
            except (KeyError, OSError):
                return self.send_error(404)
            self.send_response(200)
            self.send_header("Content-Length", str(len(content)))
            if "/manifests/" in self.path:
                self.send_header("Content-Type", f"{OCI}.manifest.v1+json")
                self.send_header("Docker-Content-Digest", digest(content))
            with suppress(OSError):
                self.end_headers()
                self.wfile.write(content if self.command == "GET" else b"")

        do_HEAD = do_GET

        def log_message(self, format: str, *args: object) -> None:
            pass

    serve(80, Downloads)


class Ledger:
    """The lines `KIND VALUE` that tasks have sent."""

    def __init__(self) -> None:
        lines: list[tuple[str, str]] = []
        self.lines = lines

        class Lines(StreamRequestHandler):
            def handle(self) -> None:
                with suppress(OSError):
                    while (line := self.rfile.readline().decode()).endswith("\n"):
                        lines.append((self.client_address[0], line.strip()))

        serve(LEDGER_PORT, Lines)

    def values(self, kind: str, sender: str | None = None) -> list[str]:
        lines = (line.partition(" ") for address, line in self.lines[:] if sender in (None, address))
        return [value for first, _, value in lines if first == kind]
