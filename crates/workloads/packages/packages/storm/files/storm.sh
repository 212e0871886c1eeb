# storm.sh nimbus|supervisor [SETTING…]
# storm.sh submit [-cKEY=VALUE…] JAR CLASS [ARG…]
# storm.sh command CLASS [ARG…]
# storm.sh await|drain
#
# This replaces the launcher `storm`, which starts a JVM for each setting that it reads.
set -eu
mode=$1 home=/apache-storm zookeeper='{{use.zookeeper}}'
shift
java="java -XX:+UseSerialGC -Dstorm.home=$home -Dstorm.log.dir=/logs -Dlog4j.configurationFile=/etc/proffer/cluster.xml"
client="$java -XX:MaxRAMPercentage=25 -XX:TieredStopAtLevel=1 -Dlog.level=WARN"
hook='-Xmx64m -Dstorm.options=storm.nimbus.retry.times=0'
confined='--patch-module=java.base=/tmp/confine -XX:+ExitOnOutOfMemoryError'
classes="$home/lib/*:$home/extlib/*:$home/extlib-daemon/*:$STORM_CONF_DIR"

# daemon CLASS HEAP_FLAG [SETTING…]
daemon() {
    # Storm appends one port to each entry and joins them with commas, so a single entry can have servers with different ports.
    printf '%s\n' "storm.zookeeper.servers: [\"${zookeeper%:*}\"]" "storm.zookeeper.port: ${zookeeper##*:}" "${@:3}" |
        cat /etc/proffer/storm.yaml - > "$STORM_CONF_DIR/storm.yaml"
    # Storm has no setting for the address of a listener, and its image has no compiler.
    asm=--add-exports=java.base/jdk.internal.org.objectweb.asm=ALL-UNNAMED
    /mnt/jdk/opt/java/openjdk/bin/javac -J-XX:TieredStopAtLevel=1 -Xlint:-options -source 17 -target 17 $asm \
        -proc:none -cp "$(echo $home/lib/storm-*.jar | tr ' ' :)" -d /tmp/classes /etc/proffer/*.java
    java $asm -cp /tmp/classes Confine /tmp/confine "$HOST"
    echo $$ > /tmp/storm.pid
    exec $java $confined "$2" -Ddaemon.name="$mode" -Djava.deserialization.disabled=true -cp "$classes:/tmp/classes" "org.apache.storm.daemon.$1"
}

case $mode in
    nimbus) daemon nimbus.Nimbus -XX:MaxRAMPercentage=35 'storm.scheduler: ContainerScheduler' "$@" ;;
    supervisor)
        share=$(((MEM - 256) / SLOTS))
        ports=$(echo "$PORT_SLOT1,$PORT_SLOT2,$PORT_SLOT3,$PORT_SLOT4" | cut -d, -f"1-$SLOTS")
        # Each worker has a second JVM, which copies its output.
        daemon supervisor.Supervisor -Xmx128m "supervisor.thrift.port: $PORT_THRIFT" "supervisor.slots.ports: [$ports]" \
            "worker.childopts: -Xmx$(((share - 256) * 3 / 4))m $confined" "$@"
        ;;
    submit)
        options=
        while [[ $1 == -c* ]]; do
            [[ $1 == -c?*=* ]] || { echo "--conf ${1#-c} has no value; use --conf KEY=VALUE" >&2; exit 2; }
            # Percent-encoded, because commas separate them.
            options+=$(printf %s "${1#-c}" | od -An -v -tx1 | tr -d '\n' | tr ' ' %),
            shift
        done
        # Nimbus does not sync the jar, and would not lead without it after a power loss.
        trap 'sync -f /data' EXIT
        $client $confined -Dstorm.options="$options" -Dstorm.jar="$1" -cp "$home/lib-worker/*:$home/extlib/*:$1:$STORM_CONF_DIR" "${@:2}"
        ;;
    command) exec $client -cp "$classes" "org.apache.storm.command.$1" "${@:2}" ;;
    await) exec $client $hook -cp "$classes:/tmp/classes" AwaitWorkers ;;
    drain) exec $client $hook -cp "$classes:/tmp/classes" MoveWorkers "$HOST" "$PORT_THRIFT" "$(< /tmp/storm.pid)" ;;
esac
