# server.sh start ADDRESSES | check
#
# Of two servers, each starts as a standby, and only the `lead` hook promotes one. Commits are synchronous, so either
# has every row that a client saw committed.
set -eu
founder='{{#pod.first}}{{^pod.replaces}}yes{{/pod.replaces}}{{/pod.first}}'
led_last='{{leader.server.name}}'
peer=
[ "$1" = start ] && echo "$2" > /tmp/servers
for address in $(cat /tmp/servers); do
    [ "$address" = "$PGHOST:$PGPORT" ] || peer="host=${address%:*} port=${address##*:} user=postgres"
done
ask() { psql --no-psqlrc --tuples-only --no-align --command "$@" 2> /dev/null || true; }
peer_is_standby() { ask 'select pg_is_in_recovery()' "$peer"; }

if [ "$1" = check ]; then
    pg_isready --quiet
    # A standby that cannot follow the primary has diverged, and is rewound at its restart.
    [ -z "$peer" ] || [ "$(peer_is_standby)" != f ] || [ "$(ask 'select count(*) from pg_stat_wal_receiver')" != 0 ]
    exit
fi

# The lock of a killed server names a process id that another process may have now.
rm -f "$PGDATA/postmaster.pid"
if [ ! -d "$PGDATA" ]; then
    rm -rf "$PGDATA.new"
    if [ -z "$peer" ] || { [ -n "$founder" ] && [ -z "$(peer_is_standby)" ]; }; then
        echo "$PGPASSWORD" > /tmp/password
        initdb --pgdata="$PGDATA.new" --username=postgres --pwfile=/tmp/password --auth=scram-sha-256 --encoding=UTF8 --data-checksums
        printf 'host %s all all scram-sha-256\n' all replication >> "$PGDATA.new/pg_hba.conf"
    else
        until [ "$(peer_is_standby)" = f ]; do sleep 0.5; done
        pg_basebackup --dbname="$peer" --pgdata="$PGDATA.new" --checkpoint=fast
    fi
    mv "$PGDATA.new" "$PGDATA"
elif [ -n "$peer" ]; then
    while state=$(peer_is_standby); [ "$state" != f ] && [ ! -e "$PGDATA/standby.signal" ]; do
        # This was the primary. A running peer is about to be promoted, and an absent one may have been.
        [ -z "$state" ] && [ "$led_last" = "$POD_NAME" ] && break
        sleep 0.5
    done
    if [ "$state" = f ]; then
        ask checkpoint "$peer"
        rm -f "$PGDATA/standby.signal"
        pg_rewind --target-pgdata="$PGDATA" --source-server="$peer dbname=postgres"
    fi
fi

set -- -c listen_addresses="$PGHOST" -c unix_socket_directories= -c wal_keep_size=512MB
if [ -n "$peer" ]; then
    touch "$PGDATA/standby.signal"
    set -- "$@" -c primary_conninfo="$peer" -c synchronous_standby_names='*' -c wal_retrieve_retry_interval=1s
fi
exec postgres "$@"
