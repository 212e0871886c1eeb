# Image: library/zookeeper:3.9.5
debian $JAVA
home=/apache-zookeeper-3.9.5-bin
account zookeeper 1000 /home/zookeeper /conf /data /datalog /logs $home
maven $home/lib org.apache.zookeeper:zookeeper:3.9.5 commons-cli:commons-cli:1.5.0 io.dropwizard.metrics:metrics-core:4.1.12.1 \
    org.xerial.snappy:snappy-java:1.1.10.5 ch.qos.logback:logback-classic:1.3.15
# The Maven artifact has no launchers.
script $home/bin/zkCli.sh <<END
exec java -Xmx\${ZK_CLIENT_HEAP:-256}m \$CLIENT_JVMFLAGS -cp '$home/lib/*' org.apache.zookeeper.ZooKeeperMain "\$@"
END
path=$path:$home/bin
finish --config.workingdir $home
