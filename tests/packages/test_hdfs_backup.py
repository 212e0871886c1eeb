"""HDFS returns from a backup that was taken under writes: in place, and after its data was deleted."""

import re

from backups import check_under_writes
from cluster import Cluster

BLOCK = re.compile(r"blk_\d+")


def has_only_known_blocks(cluster: Cluster) -> None:
    """The NameNode would reuse the ID of any other block, whose old replicas would then corrupt a new file."""
    tasks = [pod["task"] for pod in cluster.pods("hdfs") if pod["type"] == "data"]
    stored = {block for task in tasks for block in BLOCK.findall(cluster.run("exec", task, "--", "find", "/data/data"))}
    known = set(BLOCK.findall(cluster.call("hdfs", "fsck", "/", "-files", "-blocks", "-openforwrite").stdout))
    assert stored and stored <= known, f"no file has the blocks {sorted(stored - known)}"


check_under_writes("hdfs", check_restored=has_only_known_blocks)
