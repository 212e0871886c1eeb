# flink.sh jobmanager|taskmanager MEM
# flink.sh VERB JOBMANAGERS [ARG…]: see Jobs.java.
set -eu
verb=$1 home=/opt/flink endpoint='{{s3.endpoint}}' bucket='{{s3.bucket}}'
shift
if [ -z "$endpoint" ]; then
    endpoint='{{#pods.store}}{{host}}:{{ports.s3}}{{/pods.store}}' bucket=flink
    export AWS_ACCESS_KEY_ID=admin AWS_SECRET_ACCESS_KEY='{{secret.admin}}'
elif [ -e /run/secrets/s3 ]; then
    export $(grep -o 'AWS_[A-Z_]*=[^[:space:]]*' /run/secrets/s3 | tr -d "\"'") AWS_REGION
fi
[ -n "$bucket" ] || { echo 'the option s3.endpoint needs s3.bucket' >&2; exit 2; }
[[ $endpoint == *://* ]] || endpoint=http://$endpoint
export IMAGE='{{image}}' ROOT="s3a://$bucket/{{package.domain}}" FLINK_PLUGINS_DIR=/tmp/plugins
# It covers all options of the TaskManagers, so that the JobManagers restart after them.
export RELEASE=$({ echo "$IMAGE {{package.version}} {{taskmanager.mem}} {{taskmanager.slots}}"; cat /etc/proffer/settings; } | cksum | cut -d ' ' -f 1)

# ZooKeeper refuses the clients of its predecessor, so they restart when this changes: {{#pods.coordinator}}{{generated.instance}}{{/pods.coordinator}}
options=(
    high-availability.type=zookeeper 'high-availability.cluster-id={{package.domain}}' high-availability.storageDir="$ROOT/ha"
    'high-availability.zookeeper.quorum={{zookeeper}}{{^zookeeper}}{{#pods.coordinator}}{{host}}:{{ports.client}}{{/pods.coordinator}}{{/zookeeper}}'
    high-availability.zookeeper.client.session-timeout=20s high-availability.zookeeper.client.tolerate-suspended-connections=true
    job-result-store.storage-path="$ROOT/results"
    execution.checkpointing.dir="$ROOT/checkpoints" execution.checkpointing.savepoint-dir="$ROOT/savepoints"
    execution.checkpointing.interval=30s execution.checkpointing.num-retained=2
    execution.checkpointing.externalized-checkpoint-retention=RETAIN_ON_CANCELLATION
    zookeeper.sasl.disable=true s3.endpoint="$endpoint" 's3.endpoint.region={{s3.region}}' s3.path.style.access=true
)
mapfile -t -O ${#options[@]} options < /etc/proffer/settings
flags=("${options[@]/#/-D}")

if [[ $verb != *manager ]]; then
    export OPTIONS=$(printf '%s\n' "${options[@]}")
    # Flink includes the compiler Janino, which knows neither lambdas nor generic types.
    exec java -Xmx96m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog4j2.level=OFF -cp "$home/lib/*" \
        org.codehaus.janino.SimpleCompiler /etc/proffer/Jobs.java Jobs "$verb" "$@"
fi

# Not Presto's file system, which has no file sinks and takes SeaweedFS's directories for files.
mkdir -p $FLINK_PLUGINS_DIR
find $home/plugins -mindepth 1 -maxdepth 1 -type d -exec ln -sfn {} $FLINK_PLUGINS_DIR \;
if ! compgen -G "$home/plugins/*/flink-s3-fs-hadoop-*.jar" > /dev/null; then
    mkdir -p $FLINK_PLUGINS_DIR/s3a
    ln -sf $home/opt/flink-s3-fs-hadoop-*.jar $FLINK_PLUGINS_DIR/s3a
fi
flags+=(-Dmetrics.internal.query-service.port="$PORT_METRICS" -Dproffer.release="$RELEASE")
if [ "$verb" = taskmanager ]; then
    exec $home/bin/taskmanager.sh start-foreground -Dtaskmanager.host="$HOST" -Dtaskmanager.bind-host="$HOST" \
        -Dtaskmanager.rpc.port="$PORT_RPC" -Dtaskmanager.data.port="$PORT_DATA" -Dtaskmanager.memory.process.size="$1m" \
        '-Dtaskmanager.numberOfTaskSlots={{taskmanager.slots}}' -Dtaskmanager.registration.timeout=30d "${flags[@]}"
fi
bash "$0" repair ''
exec $home/bin/jobmanager.sh start-foreground "$HOST" "$PORT_REST" -Djobmanager.rpc.address="$HOST" -Djobmanager.bind-host="$HOST" \
    -Dhigh-availability.jobmanager.port="$PORT_RPC" -Drest.address="$HOST" -Drest.bind-address="$HOST" -Drest.port="$PORT_REST" \
    -Dblob.server.port="$PORT_BLOB" -Djobmanager.memory.process.size=$(($1 > 1152 ? $1 - 384 : 768))m "${flags[@]}"
