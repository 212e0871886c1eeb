# Image: apache/kafka:4.4.0
debian busybox,libstdc++6
account appuser 1000 /home/appuser /home/appuser /opt/kafka /etc/kafka /var/lib/kafka /var/lib/kafka/data
# The official image is Alpine with bash: it has BusyBox's utilities, and no Python.
mkdir -p "$root/usr/local/bin"
(mkdir "$root/from" && cd "$root/from" && apt-get -qq -o APT::Sandbox::User=root download busybox && dpkg-deb --extract ./*.deb .)
for utility in $("$(find "$root/from" -path '*/bin/busybox')" --list); do
    case " $PROCPS busybox " in *" $utility "*) ;; *) ln -s /bin/busybox "$root/usr/local/bin/$utility" ;; esac
done
rm -r "${root:?}/from"
without perl
temurin jre 21
maven /opt/kafka/libs org.apache.kafka:kafka_2.13:4.4.0 org.apache.kafka:kafka-tools:4.4.0 \
    org.apache.logging.log4j:log4j-core:2.25.3 org.apache.logging.log4j:log4j-slf4j-impl:2.25.3
# The Maven artifacts have no launchers. Like the real one, this starts a JMX agent unless KAFKA_JMX_OPTS has other flags.
script /opt/kafka/bin/kafka-run-class.sh <<'END'
exec java ${KAFKA_HEAP_OPTS:--Xmx256M} ${KAFKA_JVM_PERFORMANCE_OPTS:--XX:TieredStopAtLevel=1} \
    ${KAFKA_JMX_OPTS:--Dcom.sun.management.jmxremote=true} ${KAFKA_LOG4J_OPTS:-} -cp '/opt/kafka/libs/*' ${KAFKA_OPTS:-} "$@"
END
while read -r tool class; do
    echo "exec /opt/kafka/bin/kafka-run-class.sh $class \"\$@\"" | script "/opt/kafka/bin/$tool.sh"
done <<END
kafka-server-start kafka.Kafka
kafka-storage kafka.tools.StorageTool
kafka-configs org.apache.kafka.tools.ConfigCommand
kafka-topics org.apache.kafka.tools.TopicCommand
kafka-cluster org.apache.kafka.tools.ClusterTool
kafka-metadata-quorum org.apache.kafka.tools.MetadataQuorumCommand
kafka-get-offsets org.apache.kafka.tools.GetOffsetShell
kafka-console-producer org.apache.kafka.tools.ConsoleProducer
kafka-console-consumer org.apache.kafka.tools.consumer.ConsoleConsumer
kafka-consumer-groups org.apache.kafka.tools.consumer.group.ConsumerGroupCommand
kafka-reassign-partitions org.apache.kafka.tools.reassign.ReassignPartitionsCommand
kafka-leader-election org.apache.kafka.tools.LeaderElectionCommand
kafka-log-dirs org.apache.kafka.tools.LogDirsCommand
kafka-producer-perf-test org.apache.kafka.tools.ProducerPerformance
kafka-verifiable-producer org.apache.kafka.tools.VerifiableProducer
END
finish --config.user appuser --config.env JAVA_HOME=/opt/java/openjdk
