# Runs SeaweedFS's master while the PostgreSQL server beside it accepts clients, so that both fail over together.
#
# The master learns all its state from the stores, except for the highest id of a data file, which an absent store may
# hold. So PostgreSQL keeps that id, and each start skips those that may not have been recorded.
set -u
umask 077
printf %s "$CERTIFICATE" > /dev/shm/weed.pem
dir=/dev/shm/master polls=0
size=$((STORE_DISK / 16 < 30000 ? STORE_DISK / 16 : 30000))

# A fenced primary has only the package's own rules.
serves() { [ -e "$PGHOST/leading" ] && [[ $(< "$PGHOST/pg_hba.conf") == *$'\nhost all all '* ]]; }
nap() { read -r -t 0.5 <> "$dir.never"; }

sql() { timeout 10 psql -XqAt -U proffer_internal -d postgres -c "$1"; }

record() {
    local status
    status=$(timeout 3 bash -c 'exec 3<> "/dev/tcp/$HOST/$PORT_HTTP" && printf "GET /cluster/status HTTP/1.0\r\n\r\n" >&3 && cat <&3' 2> /dev/null)
    [[ $status =~ \"MaxVolumeId\":([0-9]+) ]] && ((BASH_REMATCH[1] > highest)) || return 0
    sql "update proffer_ids set highest = ${BASH_REMATCH[1]}" && highest=${BASH_REMATCH[1]}
}

seed() {
    local state snapshot
    highest=$(sql 'set client_min_messages = warning; create table if not exists proffer_ids as select 0 as highest;
        update proffer_ids set highest = highest + 50 returning highest') || return
    state=$(printf '{"maxVolumeId":%d,"topologyId":"proffer"}' "$highest" | base64 -w 0)
    snapshot="{\"lastIndex\":1,\"lastTerm\":1,\"state\":\"$state\"}"
    rm -rf "$dir" && mkdir -p "$dir/m$PORT_HTTP/snapshot"
    # The first line is a CRC-32, which gzip writes before the length.
    printf '%s\n%s' $(printf %s "$snapshot" | gzip | tail -c 8 | od -An -N4 -tx4 --endian=little) "$snapshot" > "$dir/m$PORT_HTTP/snapshot/1_1.ss"
}

mkfifo "$dir.never"
while true; do
    until serves && seed; do nap; done
    /mnt/weed/usr/bin/weed -logtostderr master -ip="$HOST" -port="$PORT_HTTP" -port.grpc="$PORT_GRPC" -mdir="$dir" -peers=none \
        -resumeState -electionTimeout=500ms -heartbeatInterval=100ms -disableHttp -defaultReplication="0$((REPLICAS - 1))0" -volumeSizeLimitMB="$size" &
    while serves && kill -0 $! 2> /dev/null; do
        ((++polls % 10)) || record
        nap
    done
    kill -KILL $! 2> /dev/null
    wait
    nap
done
