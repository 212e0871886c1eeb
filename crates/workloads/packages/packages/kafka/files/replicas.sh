# replicas.sh catch-up
# replicas.sh join|leave|hand-over MEMBERS READY LEAVING RACKS: three lists of broker ids, and one of ID=RACK.
#
# join: starts adding replicas, up to three, to the internal topics and to those that have one on each broker. Kafka never
# changes a topic's replication by itself, so they would be lost with the first broker. It does not wait for other brokers.
# It also moves replicas that share a rack to a rack without one.
# catch-up: waits until all replicas on this broker are in sync.
# leave: moves all replicas off this broker.
# hand-over: moves the partitions that have no other replica, and waits until the rest are in sync on another broker.
set -eu
mode=$1 members=${2:-} ready=${3:-} leaving=${4:-} racks=${5:-} self=$POD_INDEX
state=/tmp/partitions.$mode plan=/tmp/reassignment.$mode
tool() { sh /etc/kafka/tool.sh "$@"; }
fail() { echo "$*" >&2; exit 1; }

# Writes one line per partition: topic, number, leader, and the lists of replicas, in-sync ones and those being removed.
describe() {
    tool topics --describe > $state.raw || fail "this broker cannot list the topics; a majority of the controllers must run"
    awk -F'\t' '/\tPartition: / {
        split("", field)
        for (i = 1; i <= NF; i++) if (split($i, pair, ": *") == 2) field[pair[1]] = pair[2]
        print field["Topic"], field["Partition"], field["Leader"], "," field["Replicas"] ",", "," field["Isr"] ",",
            "," field["Removing Replicas"] ","
    }' $state.raw > $state
}

# Starts the moves that are due. Brokers that were removed with --force lose their replicas too.
reassign() {
    awk -v mode="$mode" -v self="$self" -v members=" $members " -v ready=" $ready $self " -v leaving=" $leaving " -v racks="$racks" '
        function has(list, id) { return index(list, " " id " ") }
        function in_rack(list, id,    ids, n) {
            for (n = split(list, ids, " "); n > 0; n--) if (rack[ids[n]] == rack[id]) return 1
        }
        # A broker for one more replica beside those in the list, or "".
        function candidate(list, apart,    n, id) {
            for (n = 0; n < brokers; n++) {
                id = broker[($2 + n) % brokers + 1]
                if (!has(list, id) && !has(leaving, id) && !(apart && in_rack(list, id))) return id ""
            }
            return ""
        }
        BEGIN {
            brokers = split(ready, broker, " ")
            for (i = split(racks, entry, " "); i > 0; i--) { split(entry[i], pair, "="); rack[pair[1]] = pair[2] }
        }
        {
            old = " "; size = 0
            for (i = 2; i < split($4, replica, ","); i++) if (!index($6, "," replica[i] ",")) { old = old replica[i] " "; size++ }
            survivors = 0
            for (i = split(old, replica, " "); i > 0; i--) if (replica[i] != self && has(members, replica[i])) survivors++
        }
        NR == FNR { if ($1 == "__transaction_state") full = size; next }
        mode != "join" && !has(old, self) { next }
        mode == "hand-over" && survivors { next }
        {
            wanted = mode == "join" && size < 3 && ($1 ~ /^__/ || size == full) ? 3 : size
            new = " "; count = 0; down = ""
            for (i = 1; i <= split(old, replica, " "); i++) {
                if (!has(members, replica[i]) || (mode != "join" && replica[i] == self)) continue
                other = mode == "join" && in_rack(new, replica[i]) ? candidate(old new, 1) : ""
                new = new (other != "" ? other : replica[i]) " "; count++
                if (!has(ready, replica[i])) down = replica[i]
            }
            if (mode == "join" && !count) next
            while (count < wanted && ((other = candidate(new, 1)) != "" || (other = candidate(new, 0)) != "")) {
                new = new other " "; count++
            }
            if (new == old) next
            if (!count) blocked = "no other broker is ready to take over " $1 "; start one"
            if (down != "") blocked = $1 " has a replica on broker " down ", which must be started or replaced"
            gsub(/^ | $/, "", new); gsub(/ /, ",", new)
            move[moves++] = "{\"topic\":\"" $1 "\",\"partition\":" $2 ",\"replicas\":[" new "]}"
        }
        END {
            if (blocked != "" && mode != "join") { print blocked > "/dev/stderr"; exit 1 }
            # The broker that is down makes these moves when it joins.
            if (blocked != "" || !moves) exit
            printf "{\"version\":1,\"partitions\":["
            for (i = 0; i < moves; i++) printf "%s%s", i ? "," : "", move[i]
            print "]}"
        }' $state $state > $plan
    [ -s $plan ] || return 0
    tool reassign-partitions --execute --additional --reassignment-json-file $plan > $plan.out || fail "$(grep -m 1 -i error $plan.out)"
}

# Kafka ignores the brokers' files for this setting once it tracks eligible leaders.
set_min_insync() {
    wanted=$MIN_INSYNC
    [ "$wanted" != 0 ] || wanted=$(awk '$1 == "__transaction_state" { print (split($5, id, ",") > 4 ? 2 : split($4, id, ",") > 4 ? "" : 1); exit }' $state)
    actual=$(sed -n 's/^Topic: __transaction_state\s.*min\.insync\.replicas=\([0-9]*\).*/\1/p' $state.raw)
    [ -z "$wanted" ] || [ "$wanted" = "${actual:-1}" ] ||
        tool configs --alter --entity-type brokers --entity-default --add-config "min.insync.replicas=$wanted"
}

describe
case $mode in
    join)
        if ! grep -q '^__transaction_state ' $state; then
            for topic in __consumer_offsets __transaction_state; do
                tool topics --create --if-not-exists --topic $topic --partitions 16 --replication-factor 1 \
                    --config cleanup.policy=compact --config segment.bytes=104857600
            done
            describe
        fi
        reassign
        ;;
    catch-up)
        polls=0
        while awk -v self=",$self," 'index($4, self) && !index($5, self) { print $3, $1 "-" $2 }' $state > $state.behind; [ -s $state.behind ]; do
            offline=$(sed -n 's/^none //p' $state.behind | head -n 1)
            polls=$((polls + 1))
            [ -z "$offline" ] || [ $polls -lt 5 ] || fail "the partition $offline has no leader; start the broker that led it last"
            sleep 2
            describe
        done
        set_min_insync
        ;;
    hand-over)
        while awk -v self=",$self," 'index($4, self) && ($5 == self || $5 == ",," || index($6, self)) { found = 1 } END { exit !found }' $state; do
            reassign
            sleep 2
            describe
        done
        ;;
    leave)
        while awk -v self=",$self," 'index($4, self) { found = 1 } END { exit !found }' $state; do
            reassign
            sleep 2
            describe
        done
        set_min_insync
        ;;
esac
