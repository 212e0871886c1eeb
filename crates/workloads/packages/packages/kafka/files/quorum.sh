# quorum.sh format
# quorum.sh join|leave ADDRESSES IDS DOWN: adds this controller to the voters, or removes it.
#
# ADDRESSES and IDS are those of all controllers, and DOWN names the ones that are not ready.
# The founder starts a quorum of one. Every other controller starts as an observer, and becomes a voter in `join`.
set -eu
mode=$1 self='300{{pod.index}}' config=/etc/kafka/server.properties
fail() { echo "$*" >&2; exit 1; }

if [ "$mode" = format ]; then
    [ "$POD_DATA" = first ] && voters=--standalone || voters=--no-initial-controllers
    exec /opt/kafka/bin/kafka-storage.sh format --ignore-formatted --cluster-id='{{generated.cluster}}' --config=$config $voters
fi
addresses=$2 members=$3 down=$(echo $4)
[ "$mode,$addresses" != "join,$HOST:$PORT_QUORUM" ] || exit 0
# The smaller quorum would need a controller that may never return.
[ "$mode" = join ] || [ -z "$down" ] || fail "waiting for $down, which must be started, replaced, or removed with --force"

# The tool shares the controller's memory limit.
export KAFKA_HEAP_OPTS=-Xmx64m KAFKA_OPTS=-Dlog.level=ERROR KAFKA_JVM_PERFORMANCE_OPTS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'
quorum() { /opt/kafka/bin/kafka-metadata-quorum.sh --bootstrap-controller "$addresses" --command-config $config "$@"; }
own="$self $(sed -n 's/^directory.id=//p' '{{pod.volume}}/log/meta.properties')"

while :; do
    replicas=$(quorum describe --replication) || fail "the controllers have no leader; a majority of them must run"
    # Id, directory and lag.
    voters=$(echo "$replicas" | awk '$NF == "Leader" || $NF == "Follower" { print $1, $2, $4 }')
    # A replacement, or a removal with --force, leaves a voter whose volume is gone.
    echo "$voters" | while read -r id directory _; do
        if [[ "$id $directory" != "$own" && ($id == "$self" || " $members " != *" $id "*) ]]; then
            quorum remove-controller --controller-id "$id" --controller-directory-id="$directory" ||
                fail "the quorum has not removed the lost voter $id yet"
        fi
    done
    lag=$(echo "$voters" | sed -n "s/^$own //p")
    case $mode,$lag in
        leave, | join,0) exit 0 ;;
        leave,*)
            quorum remove-controller --controller-id "$self" --controller-directory-id="${own#* }" && exit 0
            fail "the quorum has not removed this controller yet; another one must be a voter" ;;
        # The leader accepts only a voter that has caught up.
        join,)
            quorum add-controller && exit 0
            fail "the quorum has not accepted this controller yet" ;;
    esac
    sleep 1
done
