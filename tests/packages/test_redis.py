"""Redis keeps its keys through a kill, a broken upgrade, and an uninstall that keeps the volume. When it is full, it refuses writes."""

import socket

from cluster import Cluster, until

VALUE = b"x" * 20_000


def write(address: str, keys: range) -> int:
    """Sets the keys until one is refused for lack of memory, and returns how many were accepted."""
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), 60) as connection, connection.makefile("rb") as replies:
        for count, key in enumerate(keys):
            connection.sendall(b"SET %d %s\r\n" % (key, VALUE))
            if (reply := replies.readline()).startswith(b"-OOM"):
                return count
            assert reply == b"+OK\r\n", (key, reply)
    return len(keys)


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

    broken = cluster.call("package", "upgrade", "redis", "--set=image=redis:absent", "--force")
    assert broken.returncode == 1 and "redis:absent" in broken.stderr and "package rollback" in broken.stderr, broken
    cluster.run("package", "rollback", "redis")
    assert cluster.addresses("redis", "redis") == address

    typo = cluster.call("package", "upgrade", "redis", '--set=settings=["maxmemory-policy allkeys-lur"]')
    assert typo.returncode == 1 and "allkeys-lru" in typo.stderr.partition("rolled back")[2], typo
    # Leaves only a snapshot, as on a volume with another server's backup.
    cluster.run("redis", "cli", "SAVE")
    cluster.run("exec", cluster.pod("redis", "server-0")["task"], "--", "rm", "-r", "/data/appendonlydir")
    cluster.run("package", "upgrade", "redis", '--set=settings=["maxmemory-policy allkeys-lru"]')
    assert "allkeys-lru" in cluster.run("redis", "cli", "CONFIG", "GET", "maxmemory-policy")

    cluster.run("package", "uninstall", "redis")
    cluster.install("redis")
    assert cluster.run("redis", "cli", "GET", "bird") == "a 'canary'\n"
    cluster.uninstall("redis")

    cluster.install("redis", "mem=64", "fsync=always")
    (full,) = cluster.addresses("redis", "redis")
    task = cluster.pod("redis", "server-0")["task"]
    stored = write(full, range(10_000))
    assert 500 < stored < 3_000, stored
    assert cluster.run("redis", "cli", "DEL", *map(str, range(100))) == "100\n"
    assert "exceeds maximum" in cluster.run("redis", "cli", "SETRANGE", "huge", "400000000", "x")
    # The worst case for memory: every value changes while a rewrite of the log holds the old ones.
    cluster.run("redis", "cli", "CONFIG", "SET", "rdb-key-save-delay", "10000")
    cluster.run("redis", "cli", "BGREWRITEAOF")
    assert write(full, range(100, stored)) == stored - 100
    cluster.run("redis", "cli", "CONFIG", "SET", "rdb-key-save-delay", "0")
    stored = stored - 100 + write(full, range(stored, 10_000))
    until("the rewrite", lambda: "aof_rewrite_in_progress:0" in cluster.call("redis", "cli", "INFO").stdout)
    assert "aof_last_bgrewrite_status:ok" in cluster.run("redis", "cli", "INFO")
    assert cluster.kill("redis", "server-0") == task, "it was restarted"
    cluster.settle("redis")
    assert cluster.run("redis", "cli", "DBSIZE") == f"{stored}\n"
    assert cluster.run("redis", "cli", "GET", "100") == VALUE.decode() + "\n"
    assert write(full, range(10_000, 20_000)) < 100
    cluster.uninstall("redis")
