storm.local.hostname: "{{pod.host}}"
storm.local.dir: /data
storm.log4j2.conf.dir: /etc/proffer
# A Nimbus that lacks the jar of a recorded topology never leads, so each of its volumes has its own records.
storm.zookeeper.root: "/storm-{{pods.nimbus.0.generated.root}}"
transactional.zookeeper.root: "/transactional-{{package.domain}}"
nimbus.seeds: ["{{pods.nimbus.0.host}}"]
nimbus.thrift.port: {{pods.nimbus.0.ports.thrift}}
# A restarted Nimbus schedules nothing for this long if a supervisor was lost meanwhile. The default is 10 minutes.
supervisor.worker.heartbeats.max.timeout.secs: 30
# Each adds up to its interval, by default 10 s, to the move of a worker.
nimbus.monitor.freq.secs: 3
task.refresh.poll.secs: 3
# With these metrics, a worker crashes when a peer returns on the same port under a new supervisor.
topology.enable.send.iconnection.metrics: false
# Nothing reads the default store, whose memory is outside the heap.
storm.metricstore.class: org.apache.storm.metricstore.NoOpMetricStore
topology.worker.logwriter.childopts: -Xmx32m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC
