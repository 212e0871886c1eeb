"""A key is refused for other buckets, the other ports serve nobody, and objects survive more replicas and the loss of a machine."""

import re
import sys
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from cluster import Cluster, get, until

sys.path.append(str(Path(__file__).resolve().parent / "chaos"))

from drivers.seaweedfs import Driver, content
from system import Unavailable
from workload import retry


def status(url: str) -> int:
    try:
        get(url)
    except urllib.error.HTTPError as error:
        return error.code
    return 200


with Cluster(agents=3) as cluster:
    store = Driver(cluster, "seaweedfs")

    def put(number: int, key: Any = None, gateway: int = -1) -> None:
        with store.client(key, gateway) as s3:
            s3.put_object(Bucket="writes", Key=str(number), Body=content(number))

    def is_refused(key: Any, gateway: int) -> bool:
        try:
            put(0, key, gateway)
        except Unavailable as error:
            return "AccessDenied" in str(error) or "InvalidAccessKeyId" in str(error)
        return False

    assert "store.count=2" in cluster.call("package", "render", "seaweedfs", "--set=replicas=2").stderr
    cluster.install(sys.argv[3] if sys.argv[3:] else "seaweedfs", "replicas=1", "store.count=1")
    store.prepare()
    put(0, gateway=0)
    put(1, gateway=1)
    cluster.answered("seaweedfs")
    assert cluster.json("seaweedfs", "bucket", "create", "writes") == store.key
    assert cluster.call("seaweedfs", "bucket", "create", "a;volume.list").returncode == 2

    other, old = cluster.json("seaweedfs", "bucket", "create", "other"), store.key
    store.key = cluster.json("seaweedfs", "bucket", "rotate-key", "writes")
    for gateway in (0, 1):
        until("the end of the old key", lambda gateway=gateway: is_refused(old, gateway))
        assert is_refused(other, gateway)
        put(0, cluster.json("seaweedfs", "admin-key"), gateway)
    assert [line.split()[0] for line in cluster.run("seaweedfs", "bucket", "list").splitlines()] == ["other", "writes"]
    (chunk,) = set(re.findall(r'"fileId": +"([^"]+)"', cluster.run("seaweedfs", "shell", "fs.meta.cat", "/buckets/writes/1")))
    for pod, port, path in [("gateway-0", "s3", "writes/1"), ("gateway-0", "http", "buckets/writes/1"), ("store-0", "http", chunk)]:
        place = cluster.pod("seaweedfs", pod)
        assert status(f"http://{place['address']}:{place['ports'][port]}/{path}") in (401, 403), (pod, port)

    print("Earlier objects get their second replica, and the machine with the first one is lost.")
    cluster.run("package", "upgrade", "seaweedfs", "--keep-version", "--set=replicas=2", "--set=store.count=3")
    cluster.settle("seaweedfs")
    host = cluster.pod("seaweedfs", "store-0")["host"]
    (follower,) = (pod for pod in cluster.pods("seaweedfs") if pod["type"] == "metadata" and not pod["leads"])
    if follower["host"] == host:
        cluster.run("package", "pod", "seaweedfs", "promote", "metadata", str(follower["index"]))
        cluster.settle("seaweedfs")
    with cluster.power_cut(host):
        retry("a write", 300, lambda: put(2))
        assert retry("the objects", 300, store.read) == {0, 1, 2}
    cluster.settle("seaweedfs")

    print("A store that is removed hands its objects to the others.")
    written = {0, 1, 2}

    def write_more() -> None:
        retry("a write", 120, lambda: put(len(written)))
        written.add(len(written))
        # Limits the rate, so that the removal does not have to move gigabytes.
        time.sleep(0.5)

    def has_equal_copies() -> bool:
        files = re.findall(r"volume Id:(\d+),.* FileCount:(\d+)", cluster.run("seaweedfs", "shell", "volume.list"))
        return all(files.count(file) == 2 for file in files)

    with ThreadPoolExecutor() as pool:
        removal = pool.submit(cluster.run, "package", "pod", "seaweedfs", "remove", "store", "0", "--delete-data", "--yes", "--timeout=10m")
        while not removal.done():
            write_more()
        removal.result()
    for _ in range(20):
        write_more()
    until("two copies of each write", has_equal_copies)
    with cluster.power_cut(cluster.pod("seaweedfs", "store-1")["host"]):
        assert retry("the objects", 300, store.read) == written
    cluster.settle("seaweedfs")
    cluster.uninstall("seaweedfs")
