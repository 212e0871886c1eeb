"""SeaweedFS returns to a backup that was taken under writes."""

from backups import check_under_writes

check_under_writes("seaweedfs")
