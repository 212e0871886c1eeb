"""A kernel that is started through Jupyter's API computes a cell, and its file survives a kill and a restore."""

import json
import urllib.error

from backups import back_up, restore
from cluster import Cluster, get
from notebook import compute

CELL = "import pathlib; pathlib.Path('note.txt').write_text('kept'); sum(range(101))"

with Cluster() as cluster:
    cluster.install("jupyter")
    url = cluster.run("jupyter", "url").strip()
    base, token = url.split("/lab")
    assert "<title>JupyterLab</title>" in get(url)
    try:
        get(f"{base}/api/kernels")
        raise AssertionError("it answered without the token")
    except urllib.error.HTTPError as error:
        assert error.code == 403

    assert compute(cluster, CELL) == "5050\n"
    cluster.answered("jupyter")

    cluster.kill("jupyter", "server-0")
    cluster.settle("jupyter")
    assert json.loads(get(f"{base}/api/contents/note.txt{token}"))["content"] == "kept"
    back_up(cluster, "jupyter")
    restore(cluster, "jupyter")
    base, _ = cluster.run("jupyter", "url").split("/lab")
    assert json.loads(get(f"{base}/api/contents/note.txt{token}"))["content"] == "kept"
    cluster.uninstall("jupyter")
