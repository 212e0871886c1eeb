# name.sh initialize|start
# name.sh lead|catch-up NAMENODES, their HTTP addresses.
. /etc/hdfs/common.sh
self=$HOST:$PORT_HTTP

copy_leaving() {
    local address
    find_active $1 && address=$(leaving) && echo "$address" > /tmp/exclude.new && mv /tmp/exclude.new /tmp/exclude
}

case $1 in
    initialize)
        [ ! -e /data/name/current/VERSION ] || ! compgen -G '/data/name/current/fsimage_*[0-9]' > /dev/null || exit 0
        [ "$POD_DATA" = first ] || exec /opt/hadoop/bin/hdfs namenode -bootstrapStandby -force
        # A format refuses journals that have data. It creates `current` only after that check, so if an interrupted one got
        # that far, the journals' data is its own.
        [ ! -e /data/founding ] || [ ! -d /data/name/current ] || exec /opt/hadoop/bin/hdfs namenode -format -force
        rm -rf /data/name
        : > /data/founding
        exec /opt/hadoop/bin/hdfs namenode -format -nonInteractive
        ;;
    start)
        rm -f /data/founding
        : > /tmp/exclude
        names=$(configured_names)
        copy_leaving "$names" || :
        while sleep 5; do copy_leaving "$names" || :; done &
        [ -e /data/.proffer-restored ] || exec /opt/hadoop/bin/hdfs namenode
        # No block may be allocated until every DataNode has run `drop_unknown_blocks`, which precedes its registration.
        {
            until [ "$(value "$self" FSNamesystemState FSState)" = Operational ]; do sleep 2; done
            rm /data/.proffer-restored
        } &
        exec /opt/hadoop/bin/hdfs namenode "-Ddfs.namenode.safemode.min.datanodes=$(< /etc/hdfs/datanodes)"
        ;;
    # The journals accept one writer only, so a former leader cannot write even if it still runs.
    lead)
        until state=$(value "$self" NameNodeStatus State); [[ $state == active || $state == standby ]]; do sleep 1; done
        [ "$state" = active ] || tool haadmin -transitionToActive --forceactive "$POD_NAME"
        # It would still answer reads until its next write, which ends it.
        for other in $2; do
            [ "$other" = "$self" ] || LIMIT=2 http PUT "$other" "/webhdfs/v1/?user.name=$(id -un)&op=SETTIMES&modificationtime=$(date +%s)000" > /dev/null || :
        done
        ;;
    # The edits are in the journals. But a replaced NameNode cannot serve until the DataNodes have restarted with its address.
    catch-up)
        live() { value "$1" FSNamesystemState NumLiveDataNodes; }
        until find_active $2 && [ "$(live "$self")" -ge "$(live "$active")" ]; do
            pause "waiting for the DataNodes to register with this NameNode"
        done
        ;;
esac
