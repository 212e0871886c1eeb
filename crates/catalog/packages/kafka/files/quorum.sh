# quorum.sh format|join|leave ADDRESSES: changes this controller's membership. ADDRESSES are those of all controllers.
#
# The first controller starts a quorum of one. Every other one starts as an observer, and becomes a voter in `join`.
set -eu
mode=$1 controllers=$2
self='300{{pod.index}}'
founder='{{#pod.first}}{{^pod.replaces}}yes{{/pod.replaces}}{{/pod.first}}'
config=/etc/kafka/server.properties

if [ "$mode" = format ]; then
    # An index that was removed and added again must not start a second quorum.
    for address in ${controllers//,/ }; do
        if timeout 5 bash -c ': < "/dev/tcp/${0%:*}/${0##*:}"' "$address" 2> /dev/null; then founder=; fi
    done
    [ -n "$founder" ] && voters=--standalone || voters=--no-initial-controllers
    exec /opt/kafka/bin/kafka-storage.sh format --ignore-formatted --cluster-id='{{generated.cluster}}' --config=$config $voters
fi
[ "$mode,$founder,$controllers" != "join,yes,$HOST:$PORT_QUORUM" ] || exit 0

# The tool shares the controller's memory limit.
export KAFKA_HEAP_OPTS=-Xmx64m KAFKA_OPTS=-Dlog.level=ERROR KAFKA_JVM_PERFORMANCE_OPTS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'
quorum() { /opt/kafka/bin/kafka-metadata-quorum.sh --bootstrap-controller "$controllers" "$@"; }

directory=$(sed -n 's/^directory.id=//p' '{{pod.volume}}/log/meta.properties')
replicas=$(quorum describe --replication)
# After a replacement, the voter with this id still has the lost directory.
voter=$(echo "$replicas" | awk -v self=$self '$1 == self && $NF != "Observer" { print $2 }')
[ "$mode,$voter" != "join,$directory" ] || exit 0
[ -z "$voter" ] || quorum remove-controller --controller-id $self --controller-directory-id="$voter"
[ "$mode" = leave ] || quorum --command-config $config add-controller
