# Image: apache/kafka:4.4.0
debian $JAVA
account appuser 1000 /home/appuser
maven /opt/kafka/libs org.apache.kafka:kafka_2.13:4.4.0 org.apache.kafka:kafka-tools:4.4.0 \
    org.apache.logging.log4j:log4j-core:2.25.3 org.apache.logging.log4j:log4j-slf4j-impl:2.25.3
# The Maven artifacts have no launchers.
while read -r tool class; do
    script "/opt/kafka/bin/$tool.sh" <<END
exec java \${KAFKA_HEAP_OPTS:--Xmx256M} \${KAFKA_JVM_PERFORMANCE_OPTS:--XX:TieredStopAtLevel=1} \${KAFKA_LOG4J_OPTS:-} \${KAFKA_OPTS:-} \\
    -cp '/opt/kafka/libs/*' $class "\$@"
END
done <<END
kafka-server-start kafka.Kafka
kafka-storage kafka.tools.StorageTool
kafka-configs kafka.admin.ConfigCommand
kafka-topics org.apache.kafka.tools.TopicCommand
kafka-cluster org.apache.kafka.tools.ClusterTool
kafka-metadata-quorum org.apache.kafka.tools.MetadataQuorumCommand
kafka-get-offsets org.apache.kafka.tools.GetOffsetShell
kafka-console-producer org.apache.kafka.tools.ConsoleProducer
kafka-console-consumer org.apache.kafka.tools.consumer.ConsoleConsumer
kafka-consumer-groups org.apache.kafka.tools.consumer.group.ConsumerGroupCommand
kafka-reassign-partitions org.apache.kafka.tools.reassign.ReassignPartitionsCommand
END
finish --config.user appuser
