# Image: apache/hadoop:3.5.0
debian $JAVA
account hadoop 1000 /opt/hadoop
maven /opt/hadoop/lib org.apache.hadoop:hadoop-common:3.5.0 org.apache.hadoop:hadoop-hdfs:3.5.0 \
    org.apache.hadoop:hadoop-hdfs-client:3.5.0
# The Maven artifacts have no web pages and no launchers.
for daemon in hdfs journal datanode static; do
    mkdir -p "$root/opt/hadoop/share/webapps/$daemon"
done
script /opt/hadoop/bin/hdfs <<'END'
case $1 in
    namenode) class=hdfs.server.namenode.NameNode ;;
    datanode) class=hdfs.server.datanode.DataNode ;;
    journalnode) class=hdfs.qjournal.server.JournalNode ;;
    haadmin) class=hdfs.tools.DFSHAAdmin ;;
    dfsadmin) class=hdfs.tools.DFSAdmin ;;
    fsck) class=hdfs.tools.DFSck ;;
    dfs) class=fs.FsShell ;;
esac
shift
exec java -XX:TieredStopAtLevel=1 --add-opens java.base/java.lang=ALL-UNNAMED ${HADOOP_OPTS:-} \
    -cp "$HADOOP_CONF_DIR:/opt/hadoop/share:/opt/hadoop/lib/*" "org.apache.hadoop.$class" "$@"
END
finish --config.user hadoop --config.workingdir /opt/hadoop
