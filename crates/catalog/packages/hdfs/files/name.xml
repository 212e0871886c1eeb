<configuration>
  <property><name>dfs.ha.namenode.id</name><value>{{pod.name}}</value></property>
  <property><name>dfs.namenode.name.dir</name><value>file://{{pod.volume}}/name</value></property>
  <property><name>dfs.namenode.shared.edits.dir</name><value>qjournal://{{#pods.journal}}{{host}}:{{ports.rpc}}{{^@last}};{{/@last}}{{/pods.journal}}/{{package.name}}</value></property>
  <property><name>dfs.ha.fencing.methods</name><value>shell(/bin/true)</value></property>
  <property><name>dfs.ha.tail-edits.period</name><value>5s</value></property>
  <property><name>dfs.namenode.datanode.registration.ip-hostname-check</name><value>false</value></property>
  <property><name>dfs.namenode.safemode.extension</name><value>3000</value></property>
  <!-- A lost DataNode is noticed after a minute instead of ten. -->
  <property><name>dfs.namenode.heartbeat.recheck-interval</name><value>15000</value></property>
</configuration>
