# Image: apache/hadoop:3.5.0
debian $JAVA
account ubuntu 1000 /home/ubuntu /home/ubuntu
account hadoop 1001 /opt/hadoop /opt/hadoop
share=/opt/hadoop/share/hadoop
maven $share/common/lib $(printf 'org.apache.hadoop:hadoop-%s:3.5.0 ' common hdfs hdfs-client yarn-server-resourcemanager \
    yarn-server-nodemanager yarn-server-timelineservice mapreduce-client-jobclient mapreduce-client-hs)
mkdir "$root$share/mapreduce"
mv "$root$share/common/lib"/hadoop-mapreduce-*.jar "$root$share/mapreduce"
# The examples of later versions were not available from Maven Central.
artifact $share/mapreduce org.apache.hadoop:hadoop-mapreduce-examples:3.3.6
# The Maven artifacts have no launchers, and those of HDFS no web pages.
for daemon in hdfs journal datanode static; do
    mkdir -p "$root$share/hdfs/webapps/$daemon"
done
script /opt/hadoop/bin/hadoop <<'END'
case $1 in
    namenode) class=hdfs.server.namenode.NameNode ;;
    datanode) class=hdfs.server.datanode.DataNode ;;
    journalnode) class=hdfs.qjournal.server.JournalNode ;;
    haadmin) class=hdfs.tools.DFSHAAdmin ;;
    dfsadmin) class=hdfs.tools.DFSAdmin ;;
    fsck) class=hdfs.tools.DFSck ;;
    getconf) class=hdfs.tools.GetConf ;;
    dfs | fs) class=fs.FsShell ;;
    jar) class=util.RunJar ;;
    resourcemanager) class=yarn.server.resourcemanager.ResourceManager ;;
    nodemanager) class=yarn.server.nodemanager.NodeManager ;;
    historyserver) class=mapreduce.v2.hs.JobHistoryServer ;;
    application) class="yarn.client.cli.ApplicationCLI application" ;;
    node) class=yarn.client.cli.NodeCLI ;;
    logs) class=yarn.client.cli.LogsCLI ;;
esac
shift
share=/opt/hadoop/share/hadoop
exec java -XX:TieredStopAtLevel=1 --add-opens java.base/java.lang=ALL-UNNAMED ${HADOOP_OPTS:-} \
    -cp "$HADOOP_CONF_DIR:$share/hdfs:$share/common/lib/*:$share/mapreduce/*" org.apache.hadoop.$class "$@"
END
for launcher in hdfs yarn mapred; do
    ln -s hadoop "$root/opt/hadoop/bin/$launcher"
done
install -d -m 1777 "$root/var/log/hadoop"
path=$path:/opt/hadoop/bin
finish --config.user hadoop --config.workingdir /opt/hadoop --config.env JAVA_HOME=/usr \
    --config.env HADOOP_CONF_DIR=/opt/hadoop/etc/hadoop --config.env HADOOP_LOG_DIR=/var/log/hadoop
