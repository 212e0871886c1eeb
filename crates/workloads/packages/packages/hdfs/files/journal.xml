<configuration>
  <property><name>dfs.journalnode.edits.dir</name><value>{{pod.volume}}/journal</value></property>
  <property><name>dfs.journalnode.rpc-address</name><value>{{pod.host}}:{{pod.ports.rpc}}</value></property>
  <property><name>dfs.journalnode.http-address</name><value>{{pod.host}}:{{pod.ports.http}}</value></property>
  <property><name>dfs.journalnode.enable.sync</name><value>false</value></property>
</configuration>
