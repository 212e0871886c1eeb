# data.sh start SIZE: that of its volume, in MiB.
# data.sh leave|hand-over NAMENODES DATANODES: their HTTP and transfer addresses.
# data.sh catch-up NAMENODES DATANODES COUNT: the count includes the DataNodes that have no address yet.
. /etc/hdfs/common.sh

# A restored volume has blocks that were written after the journals' backup. The NameNode would give their IDs and generation
# stamps to new blocks, and then accept the old replicas as copies of those.
drop_unknown_blocks() {
    local pool blocks files file ids answer
    echo "waiting for an active NameNode, to find the blocks that are newer than its backup" >&2
    until find_active $(configured_names) && pool=$(value "$active" NameNodeInfo BlockPoolId) && [ -n "$pool" ]; do sleep 2; done
    # The blocks of another file system are in another directory, and stay.
    blocks=/data/data/current/$pool/current
    [ -d "$blocks" ] || return 0
    # The DataNode would load the deleted replicas from this cache.
    rm -f "$blocks/replicas"
    find "$blocks" -name 'blk_*[0-9]' | while mapfile -t -n 200 files && [ ${#files[@]} != 0 ]; do
        ids="${files[*]##*/}"
        answer=$(LIMIT=120 http GET "$active" "/fsck?ugi=$(id -un)&blockId=${ids// /+}" | grep '^Block \(Id: \|blk_\)') || :
        [ "$(grep -c . <<< "$answer")" -ge ${#files[@]} ] || fail "the NameNode at $active did not say which restored blocks it knows"
        for file in "${files[@]}"; do
            [[ $answer != *"Block ${file##*/} does not exist"* ]] || rm -f "$file" "$file"_*.meta
        done
    done
    # They must not return after a power loss, once the NameNode has reused their IDs.
    sync -f "$blocks"
}

if [ "$1" = start ]; then
    [ ! -e /data/.proffer-restored ] || drop_unknown_blocks
    # Without quotas, a volume has the capacity of the agent's whole disk. This setting scales that down.
    share=$(df -Pm /data | awk -v size="$2" 'END { printf "%.12f", size < $2 ? size / $2 : 1 }')
    exec /opt/hadoop/bin/hdfs datanode -Ddfs.datanode.same-disk-tiering.enabled=true \
        "-Ddfs.datanode.same-disk-tiering.capacity-ratio.percentage=[$share]file:///data/data"
fi
names=$2 members=" $3 " self=$HOST:$PORT_TRANSFER

# live NAMENODE: prints a line for each live DataNode: its address, the one that the NameNode sees, and its state.
live() {
    local rest pattern='([^{,]+):\{(infoAddr:[^}]*)\}(.*)'
    rest=$(jmx "$1" NameNode NameNodeInfo LiveNodes)
    while [[ $rest =~ $pattern ]]; do
        rest=${BASH_REMATCH[3]}
        echo "${BASH_REMATCH[1]} $(field xferaddr ",${BASH_REMATCH[2]}") $(field adminState ",${BASH_REMATCH[2]}")"
    done
}

# Sets $active, $nodes, $serving, and this DataNode's $seen and $state, or else $why.
survey() {
    why="waiting for an active NameNode"
    find_active $names || return 1
    why="the NameNode is in safe mode; start all DataNodes, or accept missing blocks with \`dfsadmin -safemode leave\`"
    [ "$(value "$active" FSNamesystemState FSState)" = Operational ] || return 1
    nodes=$(live "$active")
    serving=$(grep -c ' InService$' <<< "$nodes") || :
    why="waiting to be registered with the active NameNode"
    read -r _ seen state < <(grep "^$self " <<< "$nodes")
}

# The NameNode counts the replicas of a replaced or removed DataNode until it declares that node dead.
has_no_ghost() {
    why="waiting for the NameNode to declare a lost DataNode dead"
    while read -r address _; do
        [[ $members == *" $address "* ]] || return 1
    done <<< "$nodes"
    [ "$(value "$active" FSNamesystemState NumStaleDataNodes)" = 0 ]
}

# set_leaving ADDRESS: see `attribute`. The standby must know too, or it would count this node's replicas after a failover.
set_leaving() {
    local name its result=0
    why="waiting for the NameNodes to change the state of this DataNode"
    if [ "$(leaving)" != "$1" ] && [[ -n $1 || $(leaving) == "$seen" ]]; then
        if [ -n "$1" ]; then attribute PUT "op=SETXATTR&flag=CREATE,REPLACE&xattr.value=%22$1%22"; else attribute PUT op=REMOVEXATTR; fi > /dev/null
        sleep 6
    fi
    for name in $names; do
        read -r _ _ its < <(live "$name" | grep "^$self ") || continue
        if [[ ($its == InService && -n $1) || ($its != InService && -z $1) ]]; then
            admin "$name" -refreshNodes > /dev/null
            result=1
        fi
    done
    return $result
}

has_copies() {
    why="blocks are missing; start all DataNodes"
    [ "$(value "$active" ReplicatedBlocksState MissingReplicatedBlocks)" = 0 ] || [ "$(wc -l <<< "$nodes")" -ge "$(wc -w <<< "$members")" ] || return 1
    [ "$serving" -gt 1 ] || return 0
    why="waiting until no block depends on a single DataNode"
    [ "$(value "$active" FSNamesystemState PendingReconstructionBlocks)" = 0 ] || return 1
    [ "$(value "$active" ReplicatedBlocksState LowRedundancyReplicatedBlocks)" != 0 ] || return 0
    # Files may ask for more copies than there are nodes. This finer count is cached for 10 s.
    [ "$(value "$active" FSNamesystem HighestPriorityLowRedundancyReplicatedBlocks)" = 0 ] || return 1
    polls=8
}

# Whether every block of this decommissioning DataNode is also on another one. Both counts are 0 until the first scan.
is_redundant() {
    local pattern="[{,]$self:(\\{[^}]*)" counts
    [[ $(jmx "$active" NameNode NameNodeInfo DecomNodes) =~ $pattern ]] || return 1
    counts=${BASH_REMATCH[1]}
    [ "$(field underReplicatedBlocks "$counts")" -gt 0 ] && [ "$(field decommissionOnlyReplicas "$counts")" = 0 ]
}

# end_safe_mode_after_restore COUNT: restored DataNodes lack the blocks that were deleted after the journals' backup, and have
# newer versions of those that were appended to. Either keeps a NameNode in safe mode for good.
end_safe_mode_after_restore() {
    local name
    [ -e /data/.proffer-restored ] || return 0
    for name in $names; do
        until [ "$(value "$name" FSNamesystemState FSState)" = Operational ]; do
            if find_active $names && [ "$(live "$name" | wc -l)" -ge "$1" ]; then
                # Block reports follow the registrations.
                sleep 5
                admin "$name" -safemode forceExit > /dev/null
            else
                pause "a restore needs both NameNodes and $1 DataNodes; start them, or give up the missing volumes and run \`dfsadmin -safemode leave\`"
            fi
        done
    done
    rm /data/.proffer-restored
}

case $1 in
    catch-up)
        end_safe_mode_after_restore "$4"
        # The NameNode updates its counts every 3 s, so one good poll is not enough.
        good=0 polls=3
        while :; do
            if survey && set_leaving '' && has_no_ghost && has_copies; then
                [ $((++good)) -lt $polls ] || exit 0
                sleep 2
            else
                good=0
                pause "$why"
            fi
        done
        ;;
    leave | hand-over)
        good=0
        while :; do
            if survey && { [ "$state" != InService ] || has_no_ghost; }; then
                copies=$(http GET "$active" '/conf?name=dfs.replication' | grep -o '<value>[0-9]*' | cut -d '>' -f 2)
                [ "$state" != InService ] || serving=$((serving - 1))
                [ "$serving" -ge "${copies:-1}" ] || [[ $1 == hand-over && $serving -gt 0 ]] ||
                    fail "only $serving other DataNodes serve, and each block needs $copies; start another one, or lower data.replication"
                if set_leaving "$seen"; then
                    [ "$state" != Decommissioned ] || exit 0
                    # With too few others, the decommission cannot end until the replacement has joined.
                    if [ "$serving" -lt "${copies:-1}" ] && is_redundant; then good=$((good + 1)); else good=0; fi
                    [ $good -lt 3 ] || exit 0
                    SECONDS=0
                fi
            fi
            pause "$why"
        done
        ;;
esac
