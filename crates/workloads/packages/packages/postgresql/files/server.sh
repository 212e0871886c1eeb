# server.sh start [SETTING...] | lead | wait_for REVISION [STANDBY] | caught_up | before_switchover | ready | health
#
# `start` supervises the server. It follows the primary until the hook `lead` chooses this pod, and only then accepts
# writes. The other verbs communicate with it through files in $run.
#
# A copy is changed in place only while it is stale. Otherwise a clone replaces it in one step, once that is complete.
set -u
run=$PGHOST
role=proffer_internal
PATH=$(dirname "$(command -v postgres)"):$PATH
# One random line for each time that a server began to accept writes. Timelines cannot tell whether two copies share
# their history, because a restored backup reuses their numbers.
terms=$PGDATA/proffer_terms
# The WAL of commits that a new primary lacked.
diverged=${PGDATA%/*}/diverged
# The libraries whose order of text the indexes have. Clones and backups take it along.
collation=$PGDATA/proffer_collation
unfinished='an unfinished reindex'
password=$PGPASSWORD
unset PGPASSWORD

hosts= ports= standbys= count=0
for name in $SERVERS; do
    [ "$name" = "$POD_NAME" ] || standbys+=,\"proffer-$name\" count=$((count + 1))
done
# In a primary these may be outdated.
for entry in $ADDRESSES; do
    IFS=, read -r name host port <<< "$entry"
    [ "$name" = "$POD_NAME" ] || hosts+=,$host ports+=,$port
done
primary="host=${hosts#,} port=${ports#,} user=$role dbname=postgres passfile=$run/pgpass target_session_attrs=primary"
primary+=" connect_timeout=3 keepalives_idle=5 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=11000"
this="from pg_stat_replication where application_name = 'proffer-$POD_NAME' and state = 'streaming'"

log() { echo "proffer: $*" >&2; }
fail() { log "$@"; exit 1; }
# Overrides what users can set for a role or a database, and keeps passwords out of the log.
options='-c search_path=pg_catalog -c statement_timeout=0 -c lock_timeout=5s -c default_transaction_read_only=off
    -c synchronous_commit=local -c password_encryption=scram-sha-256 -c default_transaction_isolation=read\ committed
    -c log_statement=none -c log_min_error_statement=panic -c log_min_duration_statement=-1'
query() { PGOPTIONS=$options timeout "${limit:-20}" psql --no-psqlrc --no-password -qAt --set=ON_ERROR_STOP=1 --dbname="$1" <<< "$2"; }
# Superusers can take every ordinary connection. Those for replication are counted apart, and also accept SQL.
sql() {
    local error
    { error=$(query "$@" 2>&1 >&3) && return; } 3>&1
    [[ $error == *'too many clients'* ]] && query "$1 replication=database" "$2" 2> /dev/null
}
here() { sql "user=$role dbname=postgres" "$1"; }
there() { [ -n "$hosts" ] && sql "$primary" "$1"; }
control() { LC_ALL=C pg_controldata 2> /dev/null | sed -n "s/^$1: *//p"; }
is_chosen() { [ -e "$run/chosen" ]; }
is_stale() { [ "$POD_DATA" = stale ] && [ ! -e "$run/caught_up" ]; }
is_streaming() {
    [ -e "$run/following" ] &&
        [ "$(here "select status from pg_stat_wal_receiver where last_msg_receipt_time > now() - interval '15s'")" = streaming ]
}
# ALTER SYSTEM is not replicated.
copy_settings() {
    local file=$PGDATA/postgresql.auto.conf text
    text=$(limit=3 there "select pg_read_file('${file##*/}')") && [ "$text" != "$(< "$file")" ] || return 0
    (umask 077 && echo "$text" > "$file.$$") && sync "$file.$$" && mv "$file.$$" "$file" && pg_ctl reload --silent
}

case $1 in
lead)
    until touch "$run/chosen" 2> /dev/null && [ -e "$run/leading" ]; do sleep 0.1; done
    exit
    ;;
wait_for)
    echo "${3:-}" > "$run/order.$$" && mv "$run/order.$$" "$run/orders/$2" && : > "$run/ordered" || exit
    until read -r applied < "$run/applied" && ((applied >= $2)); do sleep 0.1; done
    ((applied == $2)) || fail "revision $2 is older than $applied"
    exit
    ;;
caught_up)
    # An idle primary's WAL can still end with its previous shutdown, which `before_switchover` would take for the next
    # one. The transaction id makes the commit flush this record.
    until there "select txid_current(), pg_create_restore_point('proffer')" > /dev/null; do sleep 0.5; done
    # An earlier version of this package accepts any client as its synchronous standby, hence the check of the setting.
    named="position('\"proffer-$POD_NAME\"' in current_setting('synchronous_standby_names')) > 0"
    # Commits wait only once the checkpointer has read that setting, which it does before a checkpoint.
    until [ "$(there "select $named")" = t ] && limit=50 there checkpoint; do sleep 0.5; done
    copy_settings
    until
        lsn=$(there "select pg_current_wal_flush_lsn() $this and sync_state = 'sync' and $named limit 1") && [ -n "$lsn" ]
    do sleep 0.5; done
    # The primary can still list a connection from a previous volume of this pod, so both sides must agree.
    until
        [ "$(there "select bool_or(flush_lsn >= '$lsn') $this and sync_state = 'sync'")" = t ] &&
            [ "$(here "select greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) >= '$lsn'")" = t ] &&
            is_streaming
    do sleep 0.2; done
    # Only unlogged tables have such a fork.
    lacks=$(find -L "$PGDATA/base" "$PGDATA/pg_tblspc" -name '*_init' -printf 'the rows of unlogged tables' -quit 2> /dev/null)
    [ "$(there 'select count(*) > 0 from pg_replication_slots where not temporary')" != t ] || lacks+="${lacks:+ and }replication slots"
    warning=${lacks:+"a change of the primary loses $lacks. "}
    [ -z "$(ls "$diverged" 2> /dev/null)" ] ||
        warning+="it had commits that the next primary lacked, none acknowledged by both servers. Their WAL is in $diverged; delete that and restart the pod"
    [ -z "$warning" ] || echo "warning: ${warning%. }"
    touch "$run/caught_up" && is_streaming
    exit
    ;;
before_switchover)
    # A primary's last record is its shutdown checkpoint. Replay may lag, so this reads the WAL that was received.
    end=$(here 'select greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())') || fail 'the standby does not respond'
    segment=$(ls "$PGDATA/pg_wal" | grep -xE '[0-9A-F]{24}' | tail -n 1)
    position=$((16#${end%/*} << 32 | 16#${end#*/}))
    # The record's size depends on the version, and it may span a page header.
    for ((start = position - 120; start >= position - 200; start -= 8)); do
        printf -v lsn %X/%X $((start >> 32)) $((start & 0xFFFFFFFF))
        pg_waldump --path="$PGDATA/pg_wal" --timeline=$((16#${segment:0:8})) --start="$lsn" --end="$end" 2> /dev/null |
            tail -n 1 | grep -q '^rmgr: XLOG .* desc: CHECKPOINT_SHUTDOWN ' && exit
    done
    fail "this standby's WAL ends at $end, before the primary's shutdown"
    ;;
ready)
    if [ -e "$run/leading" ]; then pg_isready --quiet; else is_streaming; fi
    exit
    ;;
health)
    # Exit code 1 means that the server is recovering or shutting down.
    [ -e "$run/answered" ] || exit 0
    pg_isready --quiet --timeout=15
    [ $? != 2 ] || [ ! -e "$run/answered" ]
    exit
    ;;
esac

shift
server= job= raised= cloned= needs_clone= reported= stopping= fenced= must_reindex=
awaited=${standbys#,}

# Sleeps for 0.1 s without starting a process.
nap() { read -r -t 0.1 <> "$run/never"; }
# A trap that interrupts `read` cannot wait for children, so signals are handled here.
tick() {
    [ -n "$stopping" ] || nap
    [ -n "$stopping" ] || return 0
    is_running "$job" && kill "$job"
    stop_server
    exit 0
}
trap stopping=yes INT TERM
is_running() { [ -n "$1" ] && kill -0 "$1" 2> /dev/null; }
# Sleeps for $1 ticks, or until the server exits, this pod is chosen or an order arrives.
pause() {
    for ((ticks = $1; ticks > 0; ticks--)); do
        { [ -n "$server" ] && ! is_running "$server"; } || { is_chosen && [ ! -e "$run/leading" ]; } || [ -e "$run/ordered" ] && return
        tick
    done
}
report() { [ "$reported" = "$1" ] || log "$1"; reported=$1; }
# Runs a long command so that a signal is handled at once.
await() {
    "$@" &
    job=$!
    while is_running "$job"; do tick; done
    wait "$job"
}

stop_server() {
    rm -f "$run/following" "$run/leading" "$run/answered"
    # A server that has only just started ignores the signal.
    while is_running "$server"; do kill -INT "$server" && nap; done
    server=
}

write_awaited() {
    echo "synchronous_standby_names = '${awaited:+FIRST 1 ($awaited)}'" > "$run/awaited.new" && mv "$run/awaited.new" "$run/awaited.conf"
}

write_hba() {
    # Only this container's user can reach the socket.
    {
        printf 'local %s all trust\n' all replication
        printf "host %s $role all scram-sha-256\n" postgres replication
        [ -n "$fenced" ] || cat "$PGDATA/pg_hba.conf"
    } > "$run/pg_hba.new" && mv "$run/pg_hba.new" "$run/pg_hba.conf"
}

configure() {
    mkdir -m 700 "$run" "$run/orders" && echo 0 > "$run/applied" && write_awaited && mkfifo "$run/never" || exit
    echo "*:*:*:$role:$INTERNAL_PASSWORD"$'\n'"*:*:*:postgres:$password" > "$run/pgpass"
    # PostgreSQL's defaults would let the WAL fill a small volume.
    local eighth=$((DISK / 8 < 16 ? 16 : DISK / 8))
    cat > "$run/postgresql.conf" << END
include '$PGDATA/postgresql.conf'
wal_keep_size = $((eighth < 512 ? eighth : 512))MB
max_wal_size = $((eighth < 512 ? eighth * 2 : 1024))MB
min_wal_size = $((eighth < 40 ? eighth * 2 : 80))MB
max_slot_wal_keep_size = $((eighth * 2))MB
wal_retrieve_retry_interval = 1s
include '$run/awaited.conf'
END
    flags=(-c config_file="$run/postgresql.conf")
    # Of two values the later one takes precedence, and all of them override ALTER SYSTEM.
    [ -z "$hosts" ] || flags+=(-c synchronous_commit=on -c fsync=on -c full_page_writes=on)
    for setting; do flags+=(-c "$setting"); done
    [ -z "$hosts" ] || $FAILOVER || flags+=(-c synchronous_standby_names="FIRST $count (${standbys#,})")
    # A point-in-time recovery leaves its settings behind, and a start after a crash or as a standby would obey them.
    [ -e "$PGDATA/recovery.signal" ] ||
        flags+=(--recovery_target{,_lsn,_name,_time,_xid}= --{restore,recovery_end,archive_cleanup}_command=)
    # A failover waits for the standby to lose its primary, so this is less than the 10 s that the masters take.
    flags+=(-c wal_receiver_timeout=8s -c wal_receiver_status_interval=2s)
    flags+=(-c listen_addresses="$HOST" -c port="$PGPORT" -c unix_socket_directories="$run" -c hba_file="$run/pg_hba.conf")
    flags+=(-c hot_standby=on -c primary_slot_name= -c recovery_min_apply_delay=0 -c recovery_target_timeline=latest)
}

# Prints the flags for limits that must be higher than configured: recovery needs those of the server that wrote the WAL.
raised_limits() {
    local pair recorded configured
    for pair in max_connections max_worker_processes max_wal_senders \
        max_prepared_xacts:max_prepared_transactions max_locks_per_xact:max_locks_per_transaction; do
        recorded=$(control "${pair%:*} setting")
        configured=$(postgres -C "${pair#*:}" "${flags[@]}") || return
        [ "${recorded:-0}" -le "$configured" ] || echo "--${pair#*:}=$recorded"
    done
}

# The hook `before_update` has a copy.
libraries() {
    cat "$(grep -om1 '/.*/\(libc[.-]\|ld-musl\).*' /proc/$$/maps)" "$(command -v postgres)" | tr '\0' '\n' | LC_ALL=C grep -ai lib |
        LC_ALL=C sed -nE 's/^GNU C Library .* version ([0-9]+\.[0-9]+).*/glibc-\1/p; s/^musl libc.*/musl/p; s/^libicui18n\.so\./ICU-/p' | paste -sd ' '
}
write_collation() { echo "$1" > "$collation.new" && sync "$collation.new" && mv "$collation.new" "$collation" && sync "$PGDATA"; }

# In another order, an index misses rows and admits duplicates. A standby would get indexes in the primary's order, so
# only a single server rebuilds them.
check_collation() {
    local recorded
    [ -d "$PGDATA" ] || return 0
    recorded=$(cat "$collation" 2> /dev/null) || { write_collation "$own_libraries"; return 0; }
    [ "$recorded" != "$own_libraries" ] || return 0
    [ "$count" = 0 ] && { $REINDEX || [ "$recorded" = "$unfinished" ]; } ||
        fail "this image sorts text with $own_libraries, but the indexes are from $recorded. Use an image with the previous base, or set servers=1 and then upgrade with --set reindex=true"
    fenced=yes must_reindex=yes
}

# Clients are refused meanwhile. After a failure the server keeps running, so that duplicates can be deleted.
reindex() {
    log "rebuilding all indexes for $own_libraries"
    write_collation "$unfinished" || exit
    repair_roles "user=$role" || repair_roles user=postgres
    until await env PGOPTIONS="$options" reindexdb --all --username=$role; do
        is_running "$server" || fail 'the server has exited while it rebuilt its indexes'
        log 'retrying in 30 s; correct the cause with `proffer exec -it TASK -- psql`'
        for _ in {1..300}; do tick; done
    done
    # REFRESH COLLATION VERSION refuses a change to or from musl. Before PostgreSQL 15 there is no such column.
    here "update pg_database set datcollversion = pg_database_collation_actual_version(oid) where datname <> 'template0'"
    limit=1h await here checkpoint && write_collation "$own_libraries" || exit
}

# Admits clients after a reindex or a major upgrade.
admit() {
    if [ -e "$unused" ]; then
        # pg_upgrade leaves out the planner's statistics, or some of them.
        repair_roles "user=$role" || repair_roles user=postgres
        await env PGOPTIONS="$options" vacuumdb --all --analyze-only --quiet --username=$role
        rm "$unused" && sync "$PGDATA" || exit
    fi
    fenced=
    write_hba && kill -HUP "$server"
}

start_server() {
    check_collation
    write_hba
    raised=
    if [ -e "$PGDATA/standby.signal" ]; then
        raised=$(raised_limits) || fail 'the server rejects its configuration; check the option `settings`'
    fi
    # A primary's shutdown waits this long for a lost standby. The default would use up the grace period.
    local sender="application_name=proffer-$POD_NAME options=--wal_sender_timeout=10s"
    postgres "${flags[@]}" $raised -c primary_conninfo="${hosts:+$primary $sender}" &
    server=$!
}

# Creates or repairs the package's role. If its password is not this installation's, the roles come from another
# installation's dump or backup, so `postgres` gets the generated password too.
repair_roles() {
    local proof="'Managed by proffer. ' || encode(sha256(convert_to('$INTERNAL_PASSWORD' || rolpassword, 'UTF8')), 'hex')"
    local own="from pg_authid where rolname = '$role'"
    sql "$1 dbname=postgres" "
        select count(*) = 0 as missing,
            bool_or(shobj_description(oid, 'pg_authid') = $proof) is not true as replaced,
            bool_or(rolsuper and rolcanlogin and rolvaliduntil = 'infinity') is not true as restricted $own \\gset
        begin;
        \\if :missing
            create role $role;
        \\endif
        \\if :restricted
            alter role $role superuser login replication valid until 'infinity';
        \\endif
        \\if :replaced
            alter role $role password '$INTERNAL_PASSWORD';
            select format('comment on role $role is %L', $proof) $own \\gexec
            select format('alter role postgres password %L', '$password') from pg_authid where rolname = 'postgres' \\gexec
        \\endif
        commit"
}

# Sets $identifier and $history to those of the primary. An earlier version of this package lacks the role.
find_primary() {
    local query="select system_identifier || ' ' || coalesce(pg_read_file('${terms##*/}', 0, 1 << 28, true), '')
        from pg_control_system()" found
    [ -n "$hosts" ] || return
    found=$(there "$query") || { ! is_chosen && repair_roles "$primary user=postgres" && found=$(there "$query"); } || return
    identifier=${found%% *} history=${found#* }
    # A deposed primary can still run. This copy then has a term after its last one.
    [ -z "$history" ] || [[ $(cat "$terms" 2> /dev/null) != "$history"$'\n'* ]]
}
is_same_database() { [ "$(control 'Database system identifier')" = "$identifier" ]; }
is_related() { is_same_database && [[ $history == *"$(tail -n 1 "$terms" 2> /dev/null)"* ]]; }
write_terms() { printf '%s\n' "$@" > "$terms.new" && sync "$terms.new" && mv "$terms.new" "$terms" && sync "$PGDATA"; }

discard() { mv "$PGDATA" "$PGDATA.old" && sync "${PGDATA%/*}" && rm -rf "$PGDATA.old"; }

# Completes or removes what an interrupted rewind or clone has left.
tidy() {
    rm -rf "$PGDATA.new" "$PGDATA.old" "${PGDATA%/*}/.proffer-log.old"
    if [ -e "$PGDATA.rewinding" ] || [ -d "$PGDATA.complete" ]; then
        [ ! -d "$PGDATA" ] || discard || exit
        [ ! -d "$PGDATA.complete" ] || mv "$PGDATA.complete" "$PGDATA" || exit
        rm -f "$PGDATA.rewinding"
        sync "${PGDATA%/*}"
    fi
    local spaces links
    links=$(readlink "$PGDATA"*/pg_tblspc/*)
    for spaces in "${PGDATA%/*}"/tablespaces.????????-????-????-????-????????????; do
        [[ $links == *"$spaces/"* ]] || rm -rf "$spaces"
    done
    # The lock of a killed server names a process id that another process may have now.
    rm -f "$PGDATA/postmaster.pid"
}

initialize() {
    await initdb --pgdata="$PGDATA.new" --username=postgres --pwfile=<(echo "$password") --auth=scram-sha-256 \
        --encoding=UTF8 --data-checksums --no-instructions || exit
    printf 'host %s all all scram-sha-256\n' all replication >> "$PGDATA.new/pg_hba.conf"
    sync "$PGDATA.new/pg_hba.conf" && mv "$PGDATA.new" "$PGDATA" && sync "${PGDATA%/*}" || exit
}

# Keeps the WAL with the commits that a rewind or a clone is about to drop.
set_aside() {
    local wal=$PGDATA/pg_wal last timeline lsn size first segments kept needed free
    timeline=$(control "Latest checkpoint's TimeLineID") size=$(control 'Bytes per WAL segment')
    [ -n "$timeline" ] && is_same_database && [ ! -e "$PGDATA/standby.signal" ] || return 0
    last=$(ls "$wal" | grep -xE '[0-9A-F]{24}' | tail -n 1)
    timeline=${last:0:8}
    lsn=$(there "select pg_read_file('pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history', 0, 1 << 20, true)") || return
    lsn=$(sed -n "s/^$((16#$timeline))\t\([^\t]*\).*/\1/p" <<< "$lsn")
    kept=$diverged/$timeline-${lsn/\//-}
    [ -n "$lsn" ] && [ ! -d "$kept" ] || return 0
    segment() { printf %s%08X%08X "$timeline" $((16#${1%/*})) $((16#${1#*/} / size + $2)); }
    first=$(segment "$lsn" 0)
    LC_ALL=C pg_waldump --path="$wal" --timeline=$((16#$timeline)) --start="$lsn" --rmgr=Transaction 2> /dev/null |
        sed -nE 's/.* tx: +([0-9]+), lsn: ([^,]*),.* desc: (COMMIT[^;]*).*/\2 \1 \3/p' > "$run/commits"
    # If the first segment has been recycled, all later ones are kept.
    if [ -e "$wal/$first" ] || [[ $first > $last ]]; then
        [ -s "$run/commits" ] || return 0
        last=$(segment "$(tail -n 1 "$run/commits" | cut -d ' ' -f 1)" 1)
    fi
    segments=$(cd "$wal" && for name in "$timeline"????????????????; do [[ $name < $first || $name > $last ]] || echo "$name"; done)
    rm -rf "$diverged.new"
    needed=$(($(wc -l <<< "$segments") * size >> 20))
    read -r _ _ _ free _ < <(df -Pm "$wal" | tail -n 1)
    ((free > needed)) && mkdir -p "$diverged" "$diverged.new" && cp "$run/commits" "$diverged.new" &&
        tar -C "$wal" -czf "$diverged.new/wal.tar.gz" $segments && sync "$diverged.new"/* "$diverged.new" &&
        mv "$diverged.new" "$kept" && sync "$diverged" "${diverged%/*}" ||
        fail "the volume needs $needed MiB of room for commits that the primary lacks; raise the option \`disk\`, or replace $POD_NAME"
    log "this server has commits that the primary lacks; their WAL is kept in $kept"
}

# Turns a former primary into a standby.
rewind() {
    local command=(env PGOPTIONS="$options" pg_rewind --target-pgdata="$PGDATA" --source-server="$primary" --no-ensure-shutdown)
    # pg_rewind would do this itself, but its checkpoint would remove the WAL that it then needs.
    if [ "$(control 'Database cluster state')" != 'shut down' ]; then
        await postgres --single "${flags[@]}" -c wal_keep_size=1000TB template1 > /dev/null || return
    fi
    # pg_rewind reads the timeline from the control file, which has the new one only after a checkpoint.
    limit=1h await there checkpoint || return
    # Most failures occur before the first change, and then the copy is still intact.
    LC_ALL=C await "${command[@]}" --dry-run 2> "$run/rewind" || { cat "$run/rewind" >&2; return 1; }
    if ! grep -q 'no rewind required' "$run/rewind"; then
        log 'rewinding to the point where the primary was promoted'
        touch "$PGDATA.rewinding" && sync "${PGDATA%/*}" || return
        await "${command[@]}" || return
    fi
    touch "$PGDATA/standby.signal" && sync "$PGDATA" && rm -f "$PGDATA.rewinding" && sync "${PGDATA%/*}"
}

clone() {
    local spaces oid location mappings=() new=${PGDATA%/*}/tablespaces.$(cat /proc/sys/kernel/random/uuid)
    # The present copy may still use the directories that the primary's tablespaces have.
    spaces=$(there "select oid, pg_tablespace_location(oid) from pg_tablespace where pg_tablespace_location(oid) like '/%'") || return
    while IFS='|' read -r oid location; do
        [ -z "$oid" ] || mappings+=(--tablespace-mapping="${location//=/\\=}=$new/$oid")
    done <<< "$spaces"
    log 'cloning the primary'
    LC_ALL=C pg_basebackup --dbname="$primary" --no-password --pgdata="$PGDATA.new" --checkpoint=fast --no-manifest "${mappings[@]}" 2> "$run/clone" &
    job=$!
    while is_running "$job"; do
        is_chosen && kill "$job"
        tick
    done
    if wait "$job" && touch "$PGDATA.new/standby.signal" && sync "$PGDATA.new"; then
        if [ -d "$PGDATA" ] && is_other_database; then
            local kept=$PGDATA.$(control 'Database system identifier').$(date +%s)
            mv "$PGDATA" "$kept" || exit
            log "this volume held another database, which is kept in $kept"
        fi
        mv "$PGDATA.new" "$PGDATA.complete" && sync "${PGDATA%/*}" || exit
        cloned=yes needs_clone=
        tidy
        return
    fi
    cat "$run/clone" >&2
    tidy
    if grep -qE 'No space left|quota exceeded' "$run/clone"; then
        [ -d "$PGDATA" ] || fail 'the volume is too small for the database; raise the option `disk`'
        is_stale && ! is_other_database ||
            fail "the volume has no room for a second copy; raise the option \`disk\`, or replace $POD_NAME"
        log 'deleting the stale copy to make room'
        is_chosen || discard
    fi
    pause 20
    return 1
}
is_other_database() { [ -n "$(control 'Database system identifier')" ] && ! is_same_database; }

# Prepares the volume for following the primary. Fails if that has to wait.
join() {
    if ! find_primary; then
        # A current standby runs without a primary, so that it can be promoted at once.
        [ -e "$PGDATA/standby.signal" ] && ! is_stale && return
        report 'waiting for a primary, or to be chosen as the primary'
        return 1
    fi
    if [ ! -d "$PGDATA" ]; then
        clone
    elif ! is_related && { [ "$POD_DATA" = first ] || { ! is_stale && ! is_same_database; }; }; then
        report "the primary has another database than this current volume; replace the pod with the wrong one"
        return 1
    elif ! set_aside; then
        return 1
    elif ! is_related || [ -n "$needs_clone" ]; then
        clone
    elif [ ! -e "$PGDATA/standby.signal" ] && ! { is_stale && rewind; }; then
        tidy
        # The primary may have been the cause, and then the next attempt can rewind.
        find_primary && clone
    fi
}

# Prints the title of the startup process, which names a WAL segment. Succeeds if it is waiting and not working.
startup_waits() {
    local process state
    for process in $(grep -l ': startup' /proc/[0-9]*/cmdline 2> /dev/null); do
        read -r _ _ state parent _ < "${process%/*}/stat" && [ "$parent" = "$server" ] || continue
        tr -d '\0' < "$process"
        [ "$state" = S ]
        return
    done 2> /dev/null
    return 1
}

# Fails as soon as this pod is chosen, because connecting to a dead primary takes 3 s.
primary_responds() {
    pg_isready --quiet --timeout=3 --dbname="$primary" &
    job=$!
    while is_running "$job"; do
        ! is_chosen || return
        tick
    done
    wait "$job"
    (($? != 2))
}

# Runs a standby until this pod is chosen, or until the server has to be stopped.
follow() {
    local receiver= confirmed= status idle=0 title before= polls=0
    start_server
    while is_running "$server"; do
        is_chosen && return
        status=$(here "select (select pid from pg_stat_wal_receiver where status = 'streaming'), pg_is_wal_replay_paused()") &&
            : > "$run/answered"
        receiver=${status%|*}
        # Replay pauses when the primary's limits have been raised above this server's.
        if [ "${status#*|}" = t ] && [ "$(raised_limits)" != "$raised" ]; then
            stop_server
            return
        elif [ -n "$receiver" ] && [ "$receiver" = "$confirmed" ]; then
            ((++polls % 15)) || copy_settings
            pause 20
            continue
        fi
        rm -f "$run/following"
        if ! { primary_responds && find_primary; }; then
            idle=0
            # An earlier version of this package does not restart a primary while its standby runs.
            is_stale && stop_server && return
        elif ! is_related; then
            stop_server
            return
        elif [ -n "$receiver" ] && [ "$(there "select count(*) > 0 $this")" = t ]; then
            write_terms $history && : > "$run/following" && confirmed=$receiver idle=0 cloned=
        elif title=$(startup_waits); then
            [ "$title" = "$before" ] && [ "$(there "select count(*) from pg_stat_replication
                where application_name = 'proffer-$POD_NAME' and flush_lsn is not null")" = 0 ] || idle=0
            before=$title
            if ((++idle > 20)); then
                log 'this server cannot follow the primary: it has diverged, or the WAL that it needs is gone'
                needs_clone=yes
                stop_server
                return
            fi
        fi
        pause 5
    done
    wait "$server"
    status=$?
    stop_server
    [ "$status" = 1 ] && [ "$(raised_limits)" != "$raised" ] && return
    # A stale copy that recovery rejects is replaced. If a new clone fails too, the data is not the cause.
    [ "$status" = 1 ] && is_stale && [ -z "$confirmed$cloned" ] && needs_clone=yes || exit "$status"
}

# Completes a restore from a backup: replays the archived WAL, up to the chosen time if there is one. No client can connect meanwhile.
replay() {
    local dir=${PGDATA%/*}/.proffer-log target
    [ -d "$dir" ] && [ -d "$PGDATA" ] || return 0
    target=$(sed 's/T/ /; s/Z$/+00/' "$dir/until")
    [ -e "$dir/promoted" ] || touch "$PGDATA/recovery.signal" && rm -f "$PGDATA/standby.signal" && write_hba || exit
    while [ ! -e "$dir/promoted" ]; do
        log "replaying the archived WAL${target:+ up to $target}"
        postgres "${flags[@]}" $(raised_limits) -c listen_addresses= -c hot_standby=off -c lc_messages=C -c logging_collector=off \
            -c log_destination=stderr -c restore_command="[ -e '$dir/%f' ] && { cp '$dir/%f' '%p' || exit 126; }" \
            -c recovery_end_command="touch '$dir/promoted' && sync '$dir'" \
            -c recovery_target_time="$target" -c recovery_target_action=promote 2> "$run/replay" &
        server=$!
        while is_running "$server" && [ "$(control 'Database cluster state')" != 'in production' -o ! -e "$dir/promoted" ]; do tick; done
        stop_server
        grep -v 'restored log file' "$run/replay" >&2
        [ ! -e "$dir/promoted" ] || break
        # PostgreSQL stops only at a later commit. Without one, the end of the WAL is the chosen state.
        [ -n "$target" ] && grep -q 'recovery ended before configured recovery target' "$run/replay" ||
            fail 'the archived WAL cannot be replayed; restore to another time'
        target=
    done
    rm -f "$PGDATA/recovery.signal" && mv "$dir" "$dir.old" && sync "$PGDATA" "${PGDATA%/*}" && rm -rf "$dir.old" || exit
}

await_primary() {
    until [ ! -e "$PGDATA/standby.signal" ] && [ "$(control 'Database cluster state')" = 'in production' ] && pg_isready --quiet; do
        is_running "$server" || fail 'the server has exited before it accepted writes'
        # This is refused or forgotten early in a start, so it is repeated.
        [ ! -e "$PGDATA/standby.signal" ] || pg_ctl promote --no-wait --silent 2> /dev/null
        tick
    done
}

# Applies the newest order of `wait_for`.
apply_order() {
    local revision standby
    rm "$run/ordered"
    revision=$(ls "$run/orders" | sort -n | tail -n 1)
    read -r standby < "$run/orders/$revision"
    awaited=${standby:+\"proffer-$standby\"} followed_at=$SECONDS
    write_awaited && kill -HUP "$server" && echo "$revision" > "$run/applied" || exit
    log "commits wait for ${standby:-no standby}"
}

# Refuses clients while the standby that it waits for is gone. That one may have been promoted, and then reads here would be
# outdated and asynchronous commits lost.
fence() {
    local before=$fenced is_missing=f
    # ALTER SYSTEM takes precedence over the package's file.
    grep -qi '^ *synchronous_standby_names' "$PGDATA/postgresql.auto.conf" &&
        here 'alter system reset synchronous_standby_names' && kill -HUP "$server"
    # A query that fails proves nothing, and so changes nothing.
    [ -z "$awaited" ] || is_missing=$(here "select count(*) = 0 from pg_stat_replication where application_name = '${awaited//\"/}'")
    if [ "$is_missing" = f ]; then
        followed_at=$SECONDS fenced=
    elif [ "$is_missing" = t ] && ((SECONDS - followed_at >= 5)); then
        fenced=yes
    fi
    if [ "$fenced" != "$before" ]; then
        write_hba && kill -HUP "$server"
        if [ -n "$fenced" ]; then log 'refusing clients: neither the standby nor the masters respond'; else log 'accepting clients again'; fi
    fi
    [ -z "$fenced" ] ||
        here "select pg_terminate_backend(pid) from pg_stat_activity where client_addr is not null and usename <> '$role'" > /dev/null
}

lead() {
    local polls=0 followed_at
    rm -f "$run/following"
    [ -d "$PGDATA" ] || fail "this volume has no database; promote the other server, or restore a backup"
    write_terms $(cat "$terms" 2> /dev/null) "$(cat /proc/sys/kernel/random/uuid)" || exit
    # A copy that was not shut down may be a backup that a standby is ahead of, so it starts a new timeline. After a
    # shutdown that is not needed, and would empty the unlogged tables.
    if [ -z "$server" ]; then
        [ "$(control 'Database cluster state')" = 'shut down' ] || [ "$(control 'wal_level setting')" = minimal ] ||
            touch "$PGDATA/standby.signal" || exit
        start_server
    fi
    await_primary
    if [ -n "$raised" ]; then
        log 'restarting to apply the lowered limits'
        stop_server
        start_server
        await_primary
    fi
    [ -z "$must_reindex" ] || reindex
    [ -z "$fenced" ] || admit
    followed_at=$SECONDS
    while is_running "$server"; do
        [ ! -e "$run/ordered" ] || apply_order
        ! $FAILOVER || [ -z "$hosts$fenced" ] || fence
        ((polls++ % 3)) || repair_roles "user=$role" || repair_roles user=postgres
        : > "$run/answered"
        : > "$run/leading"
        pause 15
    done
    wait "$server"
}

umask 077
. "${0%/*}/major.sh"
configure "$@"
own_libraries=$(libraries)
check_major "$@"
[ ! -e "$unused" ] || fenced=yes
check_collation
replay
[ -d "$PGDATA" ] || [ "$POD_DATA" != first ] || initialize
until is_chosen; do
    if join; then is_chosen || follow; else pause 5; fi
done
lead
