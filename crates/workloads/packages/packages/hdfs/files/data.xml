<configuration>
  <property><name>dfs.datanode.data.dir</name><value>file://{{pod.volume}}/data</value></property>
  <property><name>dfs.datanode.hostname</name><value>{{pod.host}}</value></property>
  <property><name>dfs.datanode.address</name><value>{{pod.host}}:{{pod.ports.transfer}}</value></property>
  <property><name>dfs.datanode.ipc.address</name><value>{{pod.host}}:{{pod.ports.ipc}}</value></property>
  <property><name>dfs.datanode.http.address</name><value>{{pod.host}}:{{pod.ports.http}}</value></property>
  <!-- The NameNode knows a DataNode by the source address of its connection, on which it may not listen. -->
  <property><name>dfs.datanode.use.datanode.hostname</name><value>true</value></property>
  <!-- A closed file survives a power loss. -->
  <property><name>dfs.datanode.synconclose</name><value>true</value></property>
  <!-- After a failover, the NameNode deletes no surplus replica until the next full report, by default within six hours. -->
  <property><name>dfs.blockreport.intervalMsec</name><value>120000</value></property>
</configuration>
