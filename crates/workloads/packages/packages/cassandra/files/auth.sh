# auth.sh NODES: replaces Cassandra's well-known superuser with the role `proffer`, and replicates the roles.
set -eu
cql() { HOME=/tmp /opt/cassandra/bin/cqlsh "$HOST" "$PORT_CQL" --request-timeout=60 "$@"; }
query="SELECT replication FROM system_schema.keyspaces WHERE keyspace_name = 'system_auth';"

# Cassandra creates its superuser some seconds after the first start.
attempts=0
until replication=$(echo "$query" | cql 2> /dev/null); do
    if [ $((attempts += 1)) -gt 30 ]; then
        echo 'warning: the role proffer cannot log in, so `cqlsh` needs -u; give it the password from `package show -o json`'
        exit
    fi
    echo "CREATE ROLE IF NOT EXISTS proffer WITH SUPERUSER = true AND LOGIN = true AND PASSWORD = '{{secret.password}}';" |
        cql -u cassandra -p cassandra > /dev/null 2>&1 || sleep 2
done

case $replication in
*"'replication_factor': '1'"*)
    echo "ALTER ROLE cassandra WITH LOGIN = false AND PASSWORD = '$(cat /proc/sys/kernel/random/uuid)';" | cql
    # In one session, because new logins may reach replicas that are still empty. A read of all replicas repairs them.
    {
        echo "ALTER KEYSPACE system_auth WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3};"
        [ "$1" -le 3 ] || echo 'CONSISTENCY ALL; SELECT * FROM system_auth.roles;'
    } | cql > /dev/null
    /opt/cassandra/bin/nodetool -p "$PORT_JMX" repair --full system_auth
    ;;
esac
