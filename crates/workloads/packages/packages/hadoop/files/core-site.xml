<configuration>
  <property><name>fs.defaultFS</name><value>hdfs://hdfs</value></property>
  <property><name>dfs.nameservices</name><value>hdfs</value></property>
  <property><name>dfs.ha.namenodes.hdfs</name><value>{{#use.hdfs}}name-{{@index}}{{^@last}},{{/@last}}{{/use.hdfs}}</value></property>
  {{#use.hdfs}}
  <property><name>dfs.namenode.rpc-address.hdfs.name-{{@index}}</name><value>{{.}}</value></property>
  {{/use.hdfs}}
  <property><name>dfs.client.failover.proxy.provider.hdfs</name><value>org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider</value></property>
  <!-- A DataNode may not listen on the source address by which the NameNode knows it. Unless this is final, hdfs-default.xml overrides it. -->
  <property><name>dfs.client.use.datanode.hostname</name><value>true</value><final>true</final></property>
  <property><name>hadoop.tmp.dir</name><value>/mnt/proffer/sandbox/tmp</value></property>
  {{#settings}}
  <property><name>{{@key}}</name><value>{{@value}}</value></property>
  {{/settings}}
</configuration>
