"""Pekko's counter survives the loss of one of three nodes, which joins again. The package also runs a user's jar."""

import functools
import hashlib
import shutil
import tempfile
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import cluster as harness
from cluster import Cluster, get, until

jars = tempfile.TemporaryDirectory()
server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=jars.name))
threading.Thread(target=server.serve_forever, daemon=True).start()
# Agents download from the loopback interface only through a mirror rule.
harness.AGENT_FLAG += f",jars.invalid=http://127.0.0.1:{server.server_port}"

with jars, Cluster() as cluster:
    cluster.install("pekko")
    urls = [f"http://{address}/" for address in cluster.addresses("pekko", "http")]
    for url in urls:
        get(url, b"")
    assert [get(url) for url in urls] == ["3\n"] * 3
    cluster.answered("pekko")

    cluster.kill("pekko", "node-0")
    get(urls[1], b"")
    assert get(urls[2]) == "4\n"
    cluster.settle("pekko")
    assert get(urls[0]) == "4\n"

    # The compiled counter serves as the user's jar.
    classes = cluster.dir / "classes"
    cluster.run("cp", cluster.pod("pekko", "node-1")["task"] + ":classes", str(classes))
    cluster.uninstall("pekko")
    jar = Path(shutil.make_archive(f"{jars.name}/app", "zip", classes))
    digest = hashlib.sha256(jar.read_bytes()).hexdigest()
    cluster.install("pekko", "nodes=1", "app.url=https://jars.invalid/app.zip", f"app.sha256={digest}")
    task = cluster.pod("pekko", "node-0")["task"]
    assert "classes" not in cluster.run("exec", task, "--", "ls", "/mnt/proffer/sandbox")
    until("the counter's port", lambda: cluster.call("exec", task, "--", "bash", "-c", ': < "/dev/tcp/$HOST/$PORT_HTTP"').returncode == 0)
    assert get(f"http://{cluster.addresses('pekko', 'http')[0]}/") == "0\n"
    cluster.uninstall("pekko")
