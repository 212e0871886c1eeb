"""Redis keeps its keys through a kill, a broken upgrade, and an uninstall that keeps the volume."""

from cluster import Cluster

with Cluster() as cluster:
    cluster.install("redis", "auth=true", "fsync=always")
    assert cluster.run("redis", "cli", "SET", "bird", "a 'canary'") == "OK\n"
    cluster.answered("redis")
    address = cluster.addresses("redis", "redis")
    host, port = address[0].split(":")
    assert "NOAUTH" in cluster.run("run", "--image=redis:7.2", "--no-entrypoint", "--", "redis-cli", "-h", host, "-p", port, "PING")

    cluster.kill("redis", "server-0")
    cluster.settle("redis")
    assert cluster.run("redis", "cli", "GET", "bird") == "a 'canary'\n"

    broken = cluster.call("package", "upgrade", "redis", "--set=image=redis:absent")
    assert broken.returncode == 1 and "redis:absent" in broken.stderr and "package rollback" in broken.stderr, broken
    cluster.run("package", "rollback", "redis")
    assert cluster.addresses("redis", "redis") == address

    cluster.run("package", "uninstall", "redis")
    cluster.install("redis")
    assert cluster.run("redis", "cli", "GET", "bird") == "a 'canary'\n"
    cluster.uninstall("redis")
