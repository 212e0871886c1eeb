cluster_name: "{{package.name}}"
num_tokens: 16
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
{{#fsync}}
commitlog_sync: batch
{{/fsync}}
{{^fsync}}
commitlog_sync: periodic
commitlog_sync_period: 10s
{{/fsync}}
endpoint_snitch: {{#racks}}GossipingPropertyFileSnitch{{/racks}}{{^racks}}SimpleSnitch{{/racks}}
listen_address: "{{pod.host}}"
storage_port: {{pod.ports.storage}}
rpc_address: "{{pod.host}}"
native_transport_port: {{pod.ports.cql}}
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters:
      # node.sh chooses them.
      - seeds: "@SEEDS@"
