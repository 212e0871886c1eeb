"""nginx serves any text unchanged, and a broken upgrade stops at the first of two servers."""

from cluster import Cluster, get

PAGE = "<p title='a \"b\"'>$HOME `id` {{count}} \\n\nsecond line</p>"

with Cluster() as cluster:
    cluster.install("nginx", "servers=2", f"page={PAGE}")
    first, second = cluster.addresses("nginx", "http")
    assert get(f"http://{first}/") == get(f"http://{second}/") == PAGE
    cluster.answered("nginx")

    untouched = cluster.pod("nginx", "server-1")["task"]
    assert cluster.call("package", "upgrade", "nginx", "--set=image=nginx:absent").returncode == 2
    assert cluster.call("package", "upgrade", "nginx", "--set=image=nginx:absent", "--force").returncode == 1
    assert get(f"http://{second}/") == PAGE
    cluster.run("package", "rollback", "nginx")
    assert get(f"http://{first}/") == PAGE and cluster.pod("nginx", "server-1")["task"] == untouched

    cluster.run("package", "install", "nginx", "--name=front", f"--set=upstream={first}")
    assert get(f"http://{cluster.addresses('front', 'http')[0]}/") == PAGE
    cluster.uninstall("front", "nginx")
