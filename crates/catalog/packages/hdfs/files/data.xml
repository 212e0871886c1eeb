<configuration>
  <property><name>dfs.datanode.data.dir</name><value>file://{{pod.volume}}/data</value></property>
  <property><name>dfs.datanode.hostname</name><value>{{pod.host}}</value></property>
  <property><name>dfs.datanode.address</name><value>0.0.0.0:{{pod.ports.transfer}}</value></property>
  <property><name>dfs.datanode.ipc.address</name><value>0.0.0.0:{{pod.ports.ipc}}</value></property>
  <property><name>dfs.datanode.http.address</name><value>0.0.0.0:{{pod.ports.http}}</value></property>
</configuration>
