cluster_name: "{{package.name}}"
num_tokens: 16
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
commitlog_sync: periodic
commitlog_sync_period: 10s
endpoint_snitch: SimpleSnitch
listen_address: "{{pod.host}}"
storage_port: {{pod.ports.storage}}
rpc_address: "{{pod.host}}"
native_transport_port: {{pod.ports.cql}}
# A seed joins without copying data, so only the founder of the ring names itself.
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters:
      {{^pod.first}}
      - seeds: "{{pods.node.0.host}}:{{pods.node.0.ports.storage}}"
      {{/pod.first}}
      {{#pod.first}}
      {{#pod.replaces}}
      - seeds: "{{#pods.node}}{{^first}}{{host}}:{{ports.storage}},{{/first}}{{/pods.node}}"
      {{/pod.replaces}}
      {{^pod.replaces}}
      - seeds: "{{pod.host}}:{{pod.ports.storage}}"
      {{/pod.replaces}}
      {{/pod.first}}
