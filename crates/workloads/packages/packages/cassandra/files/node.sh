# node.sh start [SETTING…]|ready|health|stop|clean-up
# node.sh catch-up|leave|hand-over ADDRESSES [SINCE]: the storage addresses of all nodes, and when this one went down.
#
# Empty files in $marks record what Cassandra does not tell before it has started:
#   born       dates the volume
#   member     the node has its data, so it may be a seed. A seed joins without copying anything
#   replacing  the ring may still contain the lost node
#   in-place   the lost node had this address
#   repair     the node may lack acknowledged writes
#   left       it was decommissioned
set -eu
volume='{{pod.volume}}' self=$HOST:$PORT_STORAGE
marks=$volume/proffer
errors=$marks/errors.log
fail() { echo "$*" >&2; exit 1; }
tool() { /opt/cassandra/bin/nodetool -p "$PORT_JMX" --print-port "$@"; }
has() { [ -e "$marks/$1" ]; }
mark() { for name; do : > "$marks/$name"; done; sync "$marks"; }
unmark() { for name; do rm -f "$marks/$name"; done; sync "$marks"; }
logged() { grep -Eqs "$1" "$errors"; }

start() {
    others=
    for address in '' {{#pods.node}}'{{host}}:{{ports.storage}}' {{/pods.node}}; do
        [ "$address" = "$self" ] || others=$others${address:+$address,}
    done
    replaces='{{#pod.replaces}}{{host}}:{{ports.storage}}{{/pod.replaces}}'
    mkdir -p "$marks"
    if has born; then
        # Restoring a backup keeps the modification time, but not the change time.
        [ "$(stat -c %Y "$marks/born")" = "$(stat -c %Z "$marks/born")" ] || mark repair born
    elif [ -d "$volume/data" ]; then
        # In earlier versions of this package, the original node 0 was the only seed.
        [ "$POD_INDEX,$replaces" != 0, ] || mark member
        mark born
    else
        [ -z "$replaces" ] || mark replacing repair
        mark born
    fi
    # Only Cassandra knows whether the earlier node at this address was decommissioned, and then cannot be replaced.
    if logged 'already exists, cancelling join'; then mark in-place repair; fi
    if logged 'exist in gossip|Could not find tokens|Cannot replace token'; then unmark in-place; fi
    if logged 'was decommissioned'; then mark left; fi
    rm -f "$errors"
    # Its removal was cancelled too late. The others have its data, and Cassandra lets it rejoin only as a new node.
    if has left && [ "$POD_DATA" != first ]; then
        rm -rf "$volume/data" "$volume/commitlog" "$volume/hints" "$volume/saved_caches"
        unmark left
    fi

    # Another rack would make other nodes the owners of its rows without moving those, so the name stays with the data.
    if ! has rack; then
        if {{racks}} && [ ! -d "$volume/data" ]; then echo '{{pod.first_failure_domain}}'; else echo rack1; fi > "$marks/rack.new"
        sync "$marks/rack.new" && mv "$marks/rack.new" "$marks/rack" && sync "$marks"
    fi
    printf 'dc=datacenter1\nrack=%s\n' "$(cat "$marks/rack")" > /tmp/rackdc.properties
    settings=$(printf '%s\n' "$@")

    if [ "$POD_DATA" = first ]; then
        unmark replacing in-place repair
        mark member
        [ -d "$volume/data" ] || others=
    elif [ -z "$others" ]; then
        [ -d "$volume/data" ] || fail "this node is empty, and there is no other node to copy from"
        mark member
    fi
    set -- -Dcassandra.config=file:///tmp/cassandra.yaml -Dcassandra-rackdc.properties=file:///tmp/rackdc.properties
    if has member; then
        seeds=$others$self errors=/dev/null
    else
        seeds=$others
        set -- "$@" -Dcassandra.reset_bootstrap_progress=true
        # Cassandra's own replacement works only at the same address: it ignores the old node's port. Elsewhere the new
        # node joins as an additional one, and `catch_up` removes the old one.
        if has in-place; then set -- "$@" -Dcassandra.replace_address_first_boot="$self"; fi
        if has replacing || has in-place; then set -- "$@" -Dcassandra.consistent.rangemovement=false; fi
    fi
    { sed "s/@SEEDS@/$seeds/" /etc/proffer/cassandra.yaml; printf '%s\n' "$settings"; } > /tmp/cassandra.yaml
    # Not in the pod's environment, where nodetool would inherit them. The launcher demands both sizes or neither.
    export MAX_HEAP_SIZE='{{heap}}M' HEAP_NEWSIZE=100M
    # Only arguments override the launcher's own flags, which follow JVM_EXTRA_OPTS.
    set -- "$@" -Dcassandra.storagedir="$volume" -Dcassandra.jmx.local.port="$PORT_JMX" -Dcassandra.ring_delay_ms=10000 \
        -Dlogback.configurationFile=/etc/proffer/logback.xml -Dproffer.errors="$errors"
    mkdir -p /tmp/.cassandra
    (umask 077 && printf '[PlainTextAuthProvider]\nusername = proffer\npassword = %s\n' '{{secret.password}}' > /tmp/.cassandra/credentials)
    echo $$ > /tmp/cassandra.pid
    exec /opt/cassandra/bin/cassandra -f "$@"
}

# Sets $lost to the host ids of the nodes that are in the ring but not among the pods. Fails while a pod's node is down,
# because it may be in the ring with an earlier address.
survey() {
    ring=$(tool status | awk '$1 ~ /^[UD][NLJM]$/ { print $1, $2, $(NF - 1) }')
    lost=$(echo "$ring" | awk -v pods=" $1 " '$1 ~ /^D/ && !index(pods, " " $2 " ") { print $3 }')
    down=$(echo "$ring" | awk -v pods=" $1 " '$1 ~ /^D/ && index(pods, " " $2 " ") { print $2 }')
    for address in ${lost:+$1}; do
        echo "$ring" | grep -q "^U. $address " || down=$address
    done
    [ -z "$down" ] || fail "waiting for the node at" $down "to start"
}

# A restarted node gets the writes that it missed as hints, unless it was down for longer than the others keep those.
catch_up() {
    if [ -n "${2:-}" ] && ! has repair; then
        window=$(tool getmaxhintwindow | sed -n 's/.*: \([0-9]*\) ms$/\1/p')
        # The masters take up to two minutes to notice an outage.
        [ $(($(date +%s) - $2 + 120)) -lt $((${window:?the node does not report its hint window} / 1000)) ] || mark repair
    fi
    if has replacing; then
        survey "$1"
        for id in $lost; do tool removenode "$id"; done
        unmark replacing
    fi
    # A new node copies each range from one replica, which may be the one that missed a write.
    if has repair; then
        tool repair --full || fail "the repair failed; all nodes must run"
        unmark repair in-place
    fi
}

mode() { tool netstats | sed -n 's/^Mode: //p'; }

# replicated CONDITION: prints the user keyspaces in $keyspaces whose number of replicas meets it, as in ">= 3".
replicated() {
    echo "$keyspaces" | awk '/ -> Replication class/ && $1 !~ /^system(_|$)/ {
        for (i = 6; i <= NF; i++) if (split($i, pair, "=") == 2 && pair[2] + 0 '"$1"') print $1
    }'
}

# leave ADDRESSES leave|hand-over
leave() {
    while :; do
        case $(mode) in
            DECOMMISSIONED) break ;;
            # An earlier run of this hook has started it.
            LEAVING) sleep 5; continue ;;
        esac
        catch_up "$1"
        survey "$1"
        [ -z "$lost" ] || fail "a lost node is still in the ring; run \`proffer {{package.name}} nodetool removenode" $lost"\`"
        # Even with more replicas, a write may have reached only this one.
        [ "$2" = leave ] || tool repair --full || fail "the repair failed; all nodes must run"
        keyspaces=$(tool describecluster)
        if [ "$2" = leave ]; then
            # Cassandra's own check also counts its system keyspaces, and so always refuses to go below three nodes.
            short=$(replicated ">= $(echo "$ring" | grep -c '^UN')")
            [ -z "$short" ] || fail "too few nodes would remain for the replicas of" $short"; lower them with ALTER KEYSPACE, or add a node"
        else
            single=$(replicated '== 1')
            [ -n "$single" ] || return 0
        fi
        : > /tmp/leaving
        unmark member
        tool decommission --force || fail "the decommission failed; all nodes must run"
        # The command also returns at once if another one is in progress.
        case $(mode) in NORMAL | LEAVING | DECOMMISSION_FAILED) ;; *) break ;; esac
    done
    mark left
}

case $1 in
    start) shift; start "$@" ;;
    # A node opens its CQL port only after it has received its data. A decommission closes the port before the hook ends.
    ready) [ -e /tmp/leaving ] || grep -Eqs ":$(printf %04X "$PORT_CQL") 0+:0000 0A" /proc/net/tcp /proc/net/tcp6 ;;
    # Cassandra does not retry a bootstrap whose source was restarted.
    health) ! logged 'Bootstrap will have to be restarted' ;;
    # A drained node serves nothing, so it must not outlive a stop that is cancelled.
    stop) tool drain || :; kill "$(cat /tmp/cassandra.pid)" ;;
    catch-up)
        catch_up "$2" "$3"
        [ -e /tmp/leaving ] || mark member
        rack=$(cat "$marks/rack") domain='{{pod.failure_domain}}'
        ! {{racks}} || [ "$rack" = "$domain" ] ||
            echo "warning: it runs in $domain but keeps the rack $rack, so two replicas of a row may share a machine; add a node and remove this one"
        ;;
    # Rows in ranges that it has given up miss later deletions, and would return with those ranges.
    clean-up) [ -e /tmp/leaving ] || { tool flush && tool cleanup; } ;;
    leave | hand-over) leave "$2" "$1" ;;
esac
