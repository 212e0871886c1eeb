"""A kernel that is started through Jupyter's API computes a cell, and its file survives a kill."""

import json
import urllib.error

from cluster import Cluster, get

# Runs in the pod, which has a WebSocket client: Tornado's.
CLIENT = """
import asyncio, json, sys
sys.path.append("/opt/conda/site")
from tornado.websocket import websocket_connect

async def main():
    socket = await websocket_connect(sys.argv[1])
    header = {"msg_id": "1", "msg_type": "execute_request", "session": "test", "username": "test", "version": "5.3"}
    content = {"code": sys.argv[2], "silent": False}
    await socket.write_message(json.dumps({"channel": "shell", "header": header, "parent_header": {}, "metadata": {}, "content": content}))
    while (message := json.loads(await socket.read_message()))["msg_type"] not in ("execute_result", "error"):
        pass
    print(message["content"]["data"]["text/plain"])

asyncio.run(asyncio.wait_for(main(), 300))
"""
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

    kernel = json.loads(get(f"{base}/api/kernels{token}", b"{}"))["id"]
    channels = f"ws{base.removeprefix('http')}/api/kernels/{kernel}/channels{token}"
    task = cluster.pod("jupyter", "server-0")["task"]
    assert cluster.run("exec", task, "--", "python3", "-c", CLIENT, channels, CELL) == "5050\n"
    cluster.answered("jupyter")

    cluster.kill("jupyter", "server-0")
    cluster.settle("jupyter")
    assert json.loads(get(f"{base}/api/contents/note.txt{token}"))["content"] == "kept"
    cluster.uninstall("jupyter")
