# replicas.sh join|leave ID READY_IDS
#
# join: gives the internal topics up to three replicas, then waits until this broker has caught up. Kafka never changes
# a topic's replication by itself, so losing the first broker would lose all consumer offsets.
# leave: moves all replicas off this broker.
set -eu
mode=$1 self=$2 ready=$3
state=/tmp/partitions plan=/tmp/reassignment.json
tool() { sh /etc/kafka/tool.sh "$@"; }

# Writes one line per partition: topic, number, replicas, in-sync replicas, replicas being added or removed.
describe() {
    tool topics --describe > $state.raw
    awk -F'\t' '/\tPartition: / {
        split("", field)
        for (i = 1; i <= NF; i++) if (split($i, pair, ": *") == 2) field[pair[1]] = pair[2]
        print field["Topic"], field["Partition"], field["Replicas"], "," field["Isr"] ",",
            field["Adding Replicas"] field["Removing Replicas"]
    }' $state.raw > $state
}

describe
if [ "$mode" = join ] && ! grep -q '^__transaction_state ' $state; then
    for topic in __consumer_offsets __transaction_state; do
        tool topics --create --if-not-exists --topic $topic --partitions 16 --replication-factor 1 \
            --config cleanup.policy=compact --config segment.bytes=104857600
    done
    describe
fi

awk -v mode="$mode" -v self="$self" -v ready="$ready" '
    BEGIN { brokers = split(ready " " self, id, " ") }
    $5 == "" {
        count = split($3, old, ",")
        wanted = mode == "join" && $1 ~ /^__/ && count < 3 ? 3 : count
        new = ""; count = 0
        for (i = 1; i in old; i++) if (mode == "join" || old[i] != self) { new = new "," old[i]; count++ }
        for (i = 0; i < brokers && count < wanted; i++) {
            other = id[($2 + i) % brokers + 1]
            if (!index(new ",", "," other ",") && (mode == "join" || other != self)) { new = new "," other; count++ }
        }
        if (count == 0) { print "no other broker is ready to take over " $1 > "/dev/stderr"; exit 1 }
        if (new != "," $3) printf "%s{\"topic\":\"%s\",\"partition\":%s,\"replicas\":[%s]}", moves++ ? "," : "", $1, $2, substr(new, 2)
    }' $state > $plan.moves
if [ -s $plan.moves ]; then
    echo "{\"version\":1,\"partitions\":[$(cat $plan.moves)]}" > $plan
    tool reassign-partitions --execute --additional --reassignment-json-file $plan > /dev/null
    describe
fi

until awk -v mode="$mode" -v self=",$self," \
    'index("," $3 ",", self) && (mode == "leave" || !index($4, self)) { exit 1 }' $state; do
    sleep 1
    describe
done
