<configuration>
  <!-- Everything that a client needs. -->
  <property><name>fs.defaultFS</name><value>hdfs://{{package.name}}</value></property>
  <property><name>dfs.nameservices</name><value>{{package.name}}</value></property>
  <property><name>dfs.ha.namenodes.{{package.name}}</name><value>name-0,name-1</value></property>
  {{#pods.name}}
  <property><name>dfs.namenode.rpc-address.{{package.name}}.name-{{index}}</name><value>{{host}}:{{ports.rpc}}</value></property>
  <property><name>dfs.namenode.http-address.{{package.name}}.name-{{index}}</name><value>{{host}}:{{ports.http}}</value></property>
  {{/pods.name}}
  <property><name>dfs.client.failover.proxy.provider.{{package.name}}</name><value>org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider</value></property>
  <!-- Unless these are final, hdfs-default.xml overrides them, because it is read after this file. -->
  {{#settings}}
  <property><name>{{@key}}</name><value>{{@value}}</value><final>true</final></property>
  {{/settings}}
  <property><name>ipc.client.connect.timeout</name><value>5000</value></property>
  <property><name>dfs.client.failover.sleep.max.millis</name><value>2000</value><final>true</final></property>
  <property><name>dfs.client.failover.max.attempts</name><value>40</value><final>true</final></property>
  <property><name>dfs.client.use.datanode.hostname</name><value>true</value><final>true</final></property>
  <property><name>dfs.replication</name><value>{{data.replication}}</value><final>true</final></property>
</configuration>
