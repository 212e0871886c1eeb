# server.sh start|status|join
# server.sh cli ADDRESSES [COMMAND…]
set -eu
flags='-XX:+UseSerialGC -Dlogback.configurationFile=/etc/proffer/logback.xml'
status() { { echo srvr >&3 && timeout 10 grep . <&3; } 3<> "/dev/tcp/$HOST/$PORT_CLIENT"; }

case $1 in
    start)
        # The volume may be a restored backup of another server.
        echo "10$POD_INDEX" > /data/myid
        # An empty server must not vote until it has copied the data, or it could elect one that lacks acknowledged writes.
        [ "$POD_DATA" = first ] && founds=true || founds=false
        # The directory's name has the version.
        launcher=$(command -v zkCli.sh)
        exec java $flags -XX:MaxRAMPercentage=40 -XX:+ExitOnOutOfMemoryError -Dzookeeper.db.autocreate=$founds \
            -cp "${launcher%/bin/*}/lib/*" org.apache.zookeeper.server.quorum.QuorumPeerMain /etc/proffer/zoo.cfg
        ;;
    status) status ;;
    # A server reports a mode only once it has the history of a leader with a majority.
    join)
        until status | grep -Eq '^Mode: (leader|follower)'; do
            [ $SECONDS -lt 30 ] || { echo "it has not joined a quorum; two servers that have data must run" >&2; exit 1; }
            sleep 0.5
        done
        ;;
    # The client shares the server's memory limit.
    cli) ZK_CLIENT_HEAP=64 CLIENT_JVMFLAGS="$flags -XX:TieredStopAtLevel=1 -Dlog.level=OFF" exec zkCli.sh -waitforconnection -server "${@:2}" ;;
esac
