#!/bin/sh
# Starts Redis with limits at which it refuses writes, before it would be killed or fill its volume.
set -eu
MIB=1048576
least() { echo $(($1 < $2 ? $1 : $2)); }

# A rewrite of the log forks, and may copy every page. On the volume, it needs the old base, the log and the new base.
volume_kib=$(df -Pk /data | awk 'NR == 2 { print $2 }')
limit=$(least $(((PROFFER_MEMORY_BYTES - 16 * MIB) * 2 / 5)) $((volume_kib * 1024 / 4)))
set -- --maxmemory "$limit" --proto-max-bulk-len "$(least "$limit" $((512 * MIB)))" \
    --auto-aof-rewrite-min-size "$(least "$limit" $((64 * MIB)))"
case $(redis-server --version) in
    *v=[1-6].*) ;;
    *) set -- "$@" --maxmemory-clients "$limit" ;;
esac

# Left by a rewrite that was killed.
rm -f /data/temp-*
# With a log, Redis ignores a snapshot from a backup. But a snapshot is a valid start of a log.
if [ -e /data/dump.rdb ] && [ ! -e /data/appendonlydir ] && [ ! -e /data/appendonly.aof ]; then
    mv /data/dump.rdb /data/appendonly.aof
fi
exec redis-server /etc/redis.conf "$@"
