# tool.sh NAME ARG…: runs kafka-NAME.sh against this pod's broker.
tool=$1
shift
# Tools share the broker's memory limit, and are too short-lived for the optimizing compiler.
export KAFKA_HEAP_OPTS=-Xmx96m KAFKA_OPTS=-Dlog.level=ERROR
export KAFKA_JVM_PERFORMANCE_OPTS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'
[ ! -s /etc/kafka/client.properties ] || set -- "$@" --command-config /etc/kafka/client.properties
exec "/opt/kafka/bin/kafka-$tool.sh" "$@" --bootstrap-server "$HOST:$PORT_CLIENT"
