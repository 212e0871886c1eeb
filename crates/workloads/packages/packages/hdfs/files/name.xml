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
  <property><name>dfs.namenode.avoid.read.stale.datanode</name><value>true</value></property>
  <property><name>dfs.namenode.avoid.write.stale.datanode</name><value>true</value></property>
  <!-- The caching variant maps the source address of a connection, which need not be the pod's, and never forgets it. -->
  <property><name>net.topology.node.switch.mapping.impl</name><value>org.apache.hadoop.net.ScriptBasedMapping$RawScriptBasedMapping</value></property>
  <property><name>net.topology.script.file.name</name><value>/etc/hdfs/rack.sh</value></property>
  <!-- The default puts two of three replicas into one rack. -->
  <property><name>dfs.block.replicator.classname</name><value>org.apache.hadoop.hdfs.server.blockmanagement.BlockPlacementPolicyRackFaultTolerant</value></property>
  <!-- name.sh writes this file, from an attribute that it polls. -->
  <property><name>dfs.hosts.exclude</name><value>/tmp/exclude</value></property>
  <property><name>dfs.namenode.audit.log.debug.cmdlist</name><value>getXAttrs</value></property>
  <!-- With the defaults, a DataNode hands over less than one block per second. -->
  <property><name>dfs.namenode.decommission.interval</name><value>3s</value></property>
  <property><name>dfs.namenode.replication.work.multiplier.per.iteration</name><value>32</value></property>
  <property><name>dfs.namenode.replication.max-streams</name><value>16</value></property>
  <property><name>dfs.namenode.replication.max-streams-hard-limit</name><value>32</value></property>
  <property><name>dfs.namenode.reconstruction.pending.timeout-sec</name><value>60</value></property>
</configuration>
