<configuration>
  <property><name>mapreduce.framework.name</name><value>yarn</value></property>
  <property><name>mapreduce.application.classpath</name><value>/opt/hadoop/share/hadoop/mapreduce/*,/opt/hadoop/share/hadoop/common/*,/opt/hadoop/share/hadoop/common/lib/*,/opt/hadoop/share/hadoop/hdfs/*,/opt/hadoop/share/hadoop/hdfs/lib/*,/opt/hadoop/share/hadoop/yarn/*,/opt/hadoop/share/hadoop/yarn/lib/*</value></property>
  <property><name>yarn.app.mapreduce.am.resource.mb</name><value>{{task_mem}}</value></property>
  <!-- The default heap of 1 GiB is larger than the container. -->
  <property><name>yarn.app.mapreduce.am.command-opts</name><value>-XX:+UseSerialGC -Xmx256m</value></property>
  <property><name>mapreduce.map.memory.mb</name><value>{{task_mem}}</value></property>
  <property><name>mapreduce.reduce.memory.mb</name><value>{{task_mem}}</value></property>
  <property><name>mapreduce.job.heap.memory-mb.ratio</name><value>0.6</value></property>
  {{#pods.history}}
  <property><name>mapreduce.jobhistory.address</name><value>{{host}}:{{ports.rpc}}</value></property>
  <property><name>mapreduce.jobhistory.admin.address</name><value>{{host}}:{{ports.admin}}</value></property>
  <property><name>mapreduce.jobhistory.webapp.address</name><value>{{host}}:{{ports.ui}}</value></property>
  {{/pods.history}}
  {{#pod.ports.shuffle}}
  <property><name>mapreduce.shuffle.port</name><value>{{.}}</value></property>
  {{/pod.ports.shuffle}}
  {{#settings}}
  <property><name>{{@key}}</name><value>{{@value}}</value></property>
  {{/settings}}
</configuration>
