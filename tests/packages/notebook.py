"""A client for Jupyter's kernels."""

import json

from cluster import Cluster, get

# Runs in the pod, which has a WebSocket client: Tornado's.
CLIENT = """
import asyncio, json, sys
from tornado.websocket import websocket_connect

async def main():
    socket = await websocket_connect(sys.argv[1])
    header = {"msg_id": "1", "msg_type": "execute_request", "session": "test", "username": "test", "version": "5.3"}
    content = {"code": sys.argv[2], "silent": False}
    await socket.write_message(json.dumps({"channel": "shell", "header": header, "parent_header": {}, "metadata": {}, "content": content}))
    while (message := json.loads(await socket.read_message()))["msg_type"] not in ("execute_result", "error"):
        pass
    print(message["content"].get("evalue") or message["content"]["data"]["text/plain"])

asyncio.run(asyncio.wait_for(main(), 300))
"""


def compute(cluster: Cluster, cell: str) -> str:
    """The value of a cell in a new kernel."""
    base, token = cluster.run("jupyter", "url").strip().split("/lab")
    kernel = json.loads(get(f"{base}/api/kernels{token}", b"{}"))["id"]
    channels = f"ws{base.removeprefix('http')}/api/kernels/{kernel}/channels{token}"
    return cluster.run("exec", cluster.pod("jupyter", "server-0")["task"], "--", "python3", "-c", CLIENT, channels, cell)
