# weed.sh store RACK DISK | gateway DATABASE | single DISK | shell | registered | repair READY | hand_over READY | leave
# weed.sh bucket NAME JSON [rotate] | admin_key JSON | admin COMMAND…
#
# READY has `true` or `false` for each store. What SeaweedFS calls a volume is a data file here.
set -u
umask 077
verb=$1
shift

fail() { echo "$*" >&2; exit 1; }

# Runs commands of `weed shell`, whose exit code ignores their errors.
admin() {
    output=$(printf '%s\n' "$@" | timeout "${limit:-20}" weed -logtostderr shell -master="$MASTERS" ${filer:+-filer="$filer"} 2>&1) ||
        fail 'the master does not respond'
    ! echo "$output" | grep 'error: \|unknown command' >&2 || exit 1
    echo "$output" | sed 's/^\(> \)*//; /^[IW][0-9]* [0-9:.]* /d; /^master: /d'
}
locked() { (limit=3600 admin lock "$@" unlock); }

pages() { for master in $(echo "$MASTERS" | tr , ' '); do timeout 3 wget -Y off -qO- "http://${master%.*}/ui/index.html" 2> /dev/null; done; }

# Sets $files to lines of `STORE ID REPLICATION`, and $stores to the registered stores.
survey() {
    topology=$(admin volume.list) || exit
    # That list leaves out the empty stores.
    stores=$(pages | sed -n 's|.*<a href="http://\([^/]*\)/ui/index.html">.*|\1|p' | sort -u)
    files=$(echo "$topology" | awk -F '[ ,:]+' '$2 == "DataNode" { store = $3 ":" $4 } $2 == "volume" && $3 == "Id" { print store, $4, $8 }')
}

registered() {
    until survey && echo "$stores" | grep -qxF "$HOST:$PORT_HTTP"; do sleep 0.5; done
}

lacks_copies() { echo "$files" | awk -v wanted="$REPLICAS" 'NF { copies[$2]++ } END { for (id in copies) if (copies[id] != wanted) exit; exit 1 }'; }

repair() {
    registered
    count=$(echo "$stores" | wc -l)
    [ "$count" -ge "$(echo "$1" | grep -o true | wc -l)" ] || fail 'a store has not registered yet'
    # While a store is absent, its data files would be copied needlessly. It repairs them when it returns or is replaced.
    if [ "$count" -ge "$(echo "$1" | wc -w)" ] && [ "$count" -ge "$REPLICAS" ]; then
        wanted=0$((REPLICAS - 1))0
        changes=$(echo "$files" | awk -v wanted="$wanted" 'NF && $3 != wanted && !seen[$2]++ { print "volume.configure.replication -replication=" wanted " -volumeId=" $2 }')
        [ -z "$changes" ] || locked "$changes" || exit
        if lacks_copies; then
            locked 'volume.fix.replication -apply' || exit
            survey
            ! lacks_copies || fail "some data does not have $REPLICAS copies yet; each needs a store with room in another failure domain"
        fi
    fi
    synchronize
}

synchronize() {
    [ "$REPLICAS" != 1 ] || return 0
    report=$(locked 'volume.check.disk -apply -nonRepairThreshold=1') || exit
    ! echo "$report" | grep 'failed to sync' >&2
}

has_data() { find /data -name '*.dat' -size +8c | grep -q .; }

leave() {
    registered
    # An interrupted move leaves a surplus copy.
    ! lacks_copies || locked 'volume.fix.replication -apply' || exit
    # First a dry run, because writes would stop if the other stores were too few.
    evacuate="volumeServer.evacuate -node=$HOST:$PORT_HTTP"
    locked "$evacuate" > /dev/null || exit
    while kill -0 $$ && touch /dev/shm/leaving; do sleep 5; done > /dev/null 2>&1 &
    until [ -e /dev/shm/closed ]; do sleep 1; done
    registered
    locked "$evacuate -apply" || exit
    ! has_data || fail 'this store has received new data meanwhile'
    # By then the other stores have noticed the last move.
    sleep 10
    synchronize
}

# A store that claims to be full gets no writes. That ends two minutes after its removal was cancelled.
closing_flag() { [ -z "$(find /dev/shm -name leaving -mmin -2)" ] || echo -minFreeSpace=100; }

print_key() {
    if [ "$3" = true ]; then
        echo "{\"access_key\": \"$1\", \"secret_key\": \"$2\"}"
    else
        printf 'AWS_ACCESS_KEY_ID=%s\nAWS_SECRET_ACCESS_KEY=%s\n' "$1" "$2"
    fi
}
random() { od -An -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }
field() { echo "$identity" | sed -n "s/.*\"$1\": *\"\([0-9a-f]*\)\".*/\1/p"; }

bucket() {
    case $1 in *[!a-z0-9-]* | -* | *- | '' | ? | ??) false ;; esac && [ ${#1} -le 63 ] ||
        { echo 'a bucket name has 3 to 63 of a-z, 0-9 and -, and no - at either end' >&2; exit 2; }
    user="s3.configure -user=bucket-$1"
    identity=$(admin "$user") || exit
    old=$(field accessKey)
    buckets=$(admin s3.bucket.list) || exit
    if ! echo "$buckets" | awk '{ print $1 }' | grep -qxF "$1"; then
        [ -z "${3:-}" ] || { echo "there is no bucket $1" >&2; exit 3; }
        admin "s3.bucket.create -name=$1 -owner=bucket-$1" > /dev/null
    fi
    if [ -z "$old" ] || [ -n "${3:-}" ]; then
        admin "$user -buckets=$1 -actions=Read,Write,List,Tagging -access_key=$(random 10) -secret_key=$(random 20) -apply" > /dev/null
        for key in $old; do admin "$user -access_key=$key -delete -apply" > /dev/null; done
        identity=$(admin "$user") || exit
    fi
    print_key "$(field accessKey | head -n 1)" "$(field secretKey | head -n 1)" "$2"
}

start() {
    export GOMEMLIMIT=$((MEM / 2))MiB
    exec weed -logtostderr "$@"
}

# SeaweedFS never flushes what it receives through S3.
flush() {
    while sleep 1; do
        find /data -type f -mmin -2 -exec sync {} + 2> /dev/null
        sync /data
    done
}

# Copies the log, and notes the last data file for which a write knew too few copies.
relay_log() {
    while IFS= read -r line; do
        printf '%s\n' "$line" >&2
        case $line in *'] replicating operations ['*) line=${line#*' is less than volume '} && echo "${line%% *}" > /dev/shm/short ;; esac
    done
}

# For ten minutes after a write, a store remembers where the other copies of that data file are. If one moves meanwhile,
# further writes fail, or succeed without it.
remembers_wrongly() {
    page=$(pages | sed -n '/<a href="http:.*\/ui\/index.html">/,$p' | md5sum) short=$(cat /dev/shm/short 2> /dev/null)
    [ "$page" != "$(cat /dev/shm/page)" ] || [ -n "$short" ] || return 1
    survey && echo "$page" > /dev/shm/page && rm -f /dev/shm/short
    { echo "$files" | sed 's/^/now /'; find /data -name '*.dat' -mmin -11 -newer /dev/shm/started | sed 's/.*[/_]/written - /; s/.dat$//'; cat /dev/shm/places; } |
        awk -v short="$short" -v wanted="$REPLICAS" '
            $1 == "now" && NF > 1 { copies[$3]++; holds[$2, $3] = 1; print "before", $2, $3 }
            $1 == "written" { written[$3] = 1 }
            $1 == "before" && $3 in written && !(($2, $3) in holds) { print; if (copies[$3] >= wanted) moved = 1 }
            END { exit !(moved || copies[short] >= wanted) }' > /dev/shm/places.new
    set -- $?
    mv /dev/shm/places.new /dev/shm/places
    return "$1"
}

# Copies what was written in the seconds before such a move was noticed.
reconcile() {
    while sleep 5; do
        ! rm /dev/shm/diverged 2> /dev/null || (registered && synchronize) || touch /dev/shm/diverged
    done
}

# Runs a store. It starts again to forget those places, and when its removal begins or is cancelled.
supervise() {
    trap 'kill $server; wait $server; exit' TERM
    rm -f /dev/shm/log && mkfifo /dev/shm/log
    reconcile &
    while :; do
        rm -f /dev/shm/short /dev/shm/closed
        : > /dev/shm/page && : > /dev/shm/places && touch /dev/shm/started
        closing=$(closing_flag)
        [ -z "$closing" ] || touch /dev/shm/closed
        start "$@" $closing 2> /dev/shm/log &
        server=$!
        relay_log < /dev/shm/log &
        until [ "$(closing_flag)" != "$closing" ] || { [ -z "$closing" ] && [ "$REPLICAS" != 1 ] && (limit=5 && remembers_wrongly); }; do
            kill -0 $server 2> /dev/null || { wait $server; exit; }
            sleep 2 &
            wait $!
        done
        echo 'restarting the store, because data moves between the stores' >&2
        kill $server
        wait $server
        [ -n "$closing$(closing_flag)" ] || touch /dev/shm/diverged
    done
}

if [ -n "${PORT_S3:-}" ]; then
    filer=$HOST:$PORT_HTTP.$PORT_GRPC
    s3="port=$PORT_S3 port.grpc=$PORT_S3GRPC port.iceberg=0 config=/etc/proffer/s3.json
        allowDeleteBucketNotEmpty=false concurrentUploadLimitMB=$((MEM / 4))"
fi
own="-port=$PORT_HTTP -port.grpc=$PORT_GRPC -master=$MASTERS -concurrentUploadLimitMB=$((MEM / 8))"
[ -e /dev/shm/weed.pem ] || printf %s "$CERTIFICATE" > /dev/shm/weed.pem
case $verb in
store)
    flush &
    # A data file has 1/16 of the disk, up to 30 GB, and each bucket has one that is not full.
    supervise volume $own -ip="$HOST" -dir=/data -rack="$1" -max=$(($2 / 30000 + 1000)) -preStopSeconds=0 -concurrentDownloadLimitMB=$((MEM / 8))
    ;;
gateway)
    export WEED_POSTGRES2_HOSTNAME="${1%:*}" WEED_POSTGRES2_PORT="${1##*:}"
    # `weed filer -s3` ignores the filer's gRPC port.
    { (start filer $own -ip="$HOST" -defaultStoreDir=/tmp -tusBasePath=); kill $$; } &
    start s3 $(printf -- '-%s ' $s3) -ip.bind="$HOST" -filer="$filer"
    ;;
single)
    flush &
    start server -s3 $(printf -- '-s3.%s ' $s3) -ip="$HOST" -dir=/data -disableHttp -filer.port="$PORT_HTTP" -filer.port.grpc="$PORT_GRPC" -filer.tusBasePath= \
        -master.port="$PORT_MASTER" -master.port.grpc="$PORT_MASTERGRPC" -master.peers=none -master.dir=/tmp \
        -master.volumeSizeLimitMB=$(($1 / 16 < 30000 ? $1 / 16 : 30000)) -volume.port="$PORT_DATA" -volume.port.grpc="$PORT_DATAGRPC" \
        -volume.max=1000 -volume.preStopSeconds=0
    ;;
shell) if [ $# = 0 ]; then exec weed shell -master="$MASTERS" -filer="$filer"; else limit=3600 admin "$*"; fi ;;
buckets) admin s3.bucket.list | sed '/^$/d; s/^ *//' ;;
admin_key) print_key admin "$ADMIN_KEY" "$1" ;;
hand_over)
    [ "$REPLICAS" != 1 ] || { leave; exit; }
    repair "$1" || exit
    echo "$files" | awk -v own="$HOST:$PORT_HTTP" '$1 == own { here[$2] = 1 } $1 != own { there[$2] = 1 } END { for (id in here) if (!(id in there)) exit 1 }' ||
        fail 'some of its data has no other copy; start the other stores'
    ;;
*) "$verb" "$@" ;;
esac
