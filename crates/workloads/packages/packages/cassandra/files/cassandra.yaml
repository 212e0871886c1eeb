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
{{#auth}}
authenticator: PasswordAuthenticator
authorizer: CassandraAuthorizer
# The roles have three replicas also in a smaller ring, where a quorum would need absent nodes.
auth_read_consistency_level: LOCAL_ONE
auth_write_consistency_level: LOCAL_ONE
roles_validity: 30s
permissions_validity: 30s
{{/auth}}
listen_address: "{{pod.host}}"
storage_port: {{pod.ports.storage}}
rpc_address: "{{pod.host}}"
native_transport_port: {{pod.ports.cql}}
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters:
      # node.sh chooses them.
      - seeds: "@SEEDS@"
