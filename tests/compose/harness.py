"""What the Compose runners share: images, and a network namespace with a registry and a DNS server as its only outside world."""

import argparse
import hashlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Optional

HERE = Path(__file__).resolve().parent
TARGET = HERE.parents[1] / "target"
IMAGES = TARGET / "compose/images"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
OCI = "application/vnd.oci.image"
FAILURES = (AssertionError, OSError, subprocess.TimeoutExpired)


def run(*command: object, cwd: Optional[Path] = None, timeout: int = 600) -> str:
    words = list(map(str, command))
    done = subprocess.run(words, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout)
    errors = [line for line in (done.stderr or done.stdout).splitlines() if "warning:" not in line]
    assert done.returncode == 0, "\n".join(errors[-20:]) or f"{words[0]} exited with {done.returncode}"
    return done.stdout


def within(seconds: int, check: Callable[..., Any], *args: object) -> Any:
    """Repeats a check until it passes, or raises its last failure."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return check(*args)
        except FAILURES:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)


def arguments(description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dir", type=Path, help="a directory with one directory for each project")
    parser.add_argument("names", nargs="*", help="only these projects")
    parser.add_argument("--proffer", type=lambda path: os.path.abspath(path), default=str(TARGET / "debug/proffer"), help="the CLI")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    return parser


def build(name: str) -> None:
    """Runs images/NAME.sh if it has changed. It leaves base.tar, and may leave further files in $root, and config.json."""
    script, directory = HERE.parent / "packages/images/build.sh", IMAGES / name
    recipe, stamp = script.read_text() + (HERE / f"images/{name}.sh").read_text(), directory / "recipe"
    if stamp.exists() and stamp.read_text() == recipe:
        return
    print(f"building the image {name}", flush=True)
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    (directory / "config.json").write_text("{}")
    run("unshare", "--mount-proc", "--pid", "--fork", "--kill-child", "sh", script, name, directory, HERE / "images", timeout=1800)
    if (root := directory / f"{name}.root").exists():
        with tarfile.open(directory / "files.tar", "w") as layer:
            layer.add(root, ".")
        shutil.rmtree(root)
    stamp.write_text(recipe)


def require_projects(args: argparse.Namespace) -> None:
    if missing := [path for path in (args.dir, *(args.dir / name for name in args.names)) if not path.is_dir()]:
        sys.exit(f"{missing[0]} is not a directory")


def isolate(is_isolated: bool, images: Iterable[str]) -> Path:
    """Builds the images, and starts this program again without a route to other hosts. Returns a directory that ends with it."""
    if os.geteuid() != 0:
        sys.exit("this test requires root")
    if not is_isolated:
        # Where this fails, isolate.sh would run the test on the host.
        run("unshare", "--mount", "true")
        for image in images:
            build(image)
        command = ["sh", str(HERE.parent / "isolate.sh"), "--disk", sys.executable, "-uB", *sys.argv, "--isolated"]
        # Other variables would be substituted in the projects' files.
        os.execvpe("sh", command, {name: os.environ[name] for name in ("PATH", "CHROMIUM") if name in os.environ})
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    work = Path(tempfile.mkdtemp())
    work.chmod(0o755)
    (work / "home").mkdir(mode=0o700)
    os.environ["HOME"] = str(work / "home")
    return work


def serve_dns(address: str, work: Path) -> None:
    """Becomes this namespace's DNS server, which knows no name."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((address, 53))
    (work / "resolv.conf").write_text(f"nameserver {address}\n")
    run("mount", "-n", "--bind", work / "resolv.conf", "/etc/resolv.conf")

    def answer() -> None:
        while True:
            query, client = server.recvfrom(4096)
            server.sendto(query[:2] + b"\x81\x83" + query[4:], client)

    threading.Thread(target=answer, daemon=True).start()


def digest(path: Path) -> str:
    with path.open("rb") as file:
        return "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()


def image_config(name: str) -> dict[str, Any]:
    settings = json.loads((IMAGES / name / "config.json").read_text())
    settings.setdefault("Env", []).append(f"PATH={PATH}")
    rootfs = {"type": "layers", "diff_ids": [digest(layer) for layer in sorted((IMAGES / name).glob("*.tar"))]}
    return {"os": "linux", "architecture": run("dpkg", "--print-architecture").strip(), "config": settings, "rootfs": rootfs}


def serve_images(address: str, work: Path, images: dict[str, str]) -> list[str]:
    """Serves each repository's image, uncompressed and under any tag. Returns the mirror rules for the agents."""
    files: dict[str, Path] = {}

    def blob(path: Path, kind: str) -> dict[str, Any]:
        files[own := digest(path)] = path
        return {"mediaType": f"{OCI}.{kind}", "digest": own, "size": path.stat().st_size}

    def document(kind: str, **fields: object) -> dict[str, Any]:
        path = work / f"{kind}-{len(files)}.json"
        path.write_text(json.dumps(fields))
        return blob(path, f"{kind}.v1+json")

    for repository, name in images.items():
        layers = [blob(layer, "layer.v1.tar") for layer in sorted((IMAGES / name).glob("*.tar"))]
        config = document("config", **image_config(name))
        manifest = document("manifest", schemaVersion=2, config=config, layers=layers)
        files[f"/v2/{repository.partition('/')[2]}/manifests"] = files[manifest["digest"]]
    # Docker asks for this first.
    files["/v2"] = files[document("version")["digest"]]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            parent, _, reference = self.path.rpartition("/")
            if not (path := files.get(reference) or files.get(parent)):
                return self.send_error(404)
            self.send_response(200)
            self.send_header("Content-Type", f"{OCI}.manifest.v1+json" if parent in files else "application/octet-stream")
            self.send_header("Content-Length", str(path.stat().st_size))
            if parent in files:
                self.send_header("Docker-Content-Digest", digest(path))
            self.end_headers()
            if self.command == "GET":
                with path.open("rb") as file:
                    self.connection.sendfile(file)

        do_HEAD = do_GET

        def log_message(self, format: str, *args: Any) -> None:
            pass

    server = ThreadingHTTPServer((address, 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return sorted({f"{repository.partition('/')[0]}=http://{address}:{server.server_port}" for repository in images})


def checkout(project: Path, work: Path) -> Path:
    """A writable copy, whatever the modes of the original."""
    copy = work / "projects" / project.name
    shutil.copytree(project, copy, symlinks=True)
    run("chmod", "-R", "u+w", copy)
    return copy
