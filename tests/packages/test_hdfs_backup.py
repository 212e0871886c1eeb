"""HDFS returns from a backup that was taken under writes: in place, and after its data was deleted."""

from backups import check_under_writes

check_under_writes("hdfs")
