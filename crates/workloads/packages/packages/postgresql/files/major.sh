# Changes of the major version. server.sh sources this file; as a command, it deletes the data of other versions.
#
# Such data is kept as $PGDATA.vMAJOR. An upgrade builds $PGDATA.new, and changes nothing else until that is complete.

# Marks upgraded data that no client has used, so a rollback may discard it. It names the previous version.
unused=$PGDATA/proffer_unused

delete_version() { rm -rf "$1"/pg_tblspc/*/PG_"$2"_*; }

if [ "$0" = "${BASH_SOURCE[0]}" ]; then
    [ -d "$PGDATA" ] && [ ! -e "$unused" ] || exit 0
    for kept in "$PGDATA".v*; do
        [ -d "$kept" ] || continue
        [ "${kept##*.v}" = "$(< "$PGDATA/PG_VERSION")" ] || delete_version "$kept" "${kept##*.v}" || exit
        mv -T "$kept" "$PGDATA.old" && rm -rf "$PGDATA.old" || exit
    done
    exit
fi

# Replaces $PGDATA, of version $1, with the directory $2. `check_major` completes this after a crash.
exchange() {
    [ ! -e "$PGDATA.v$1" ] || fail "earlier data of PostgreSQL $1 is kept already; delete it with \`major delete-old\`"
    ln -sfn "$2" "$PGDATA.next" && sync "${PGDATA%/*}" && mv -T "$PGDATA" "$PGDATA.v$1" && mv -T "$2" "$PGDATA" &&
        sync "${PGDATA%/*}" && rm "$PGDATA.next" || exit
    log "the data of PostgreSQL $1 is kept in $PGDATA.v$1"
}

# Prints a directory with those libraries of the previous image that this one lacks.
old_libraries() {
    local dirs='/usr/lib/*-linux-gnu /lib/*-linux-gnu /usr/lib /lib /usr/local/lib' dir file
    local -A own
    mkdir -p "$run/lib"
    for dir in $dirs; do for file in "$dir"/*.so*; do own[${file##*/}]=yes; done; done
    for file in /mnt/old/{usr/lib/*-linux-gnu,lib/*-linux-gnu,usr/lib,lib,usr/local/lib}/*.so*; do
        [ -n "${own[${file##*/}]:-}" ] || [ ! -e "$file" ] || ln -sf "$file" "$run/lib"
    done
    echo "$run/lib"
}

# upgrade_major OLD NEW [SETTING...]
upgrade_major() {
    local old=$1 own=$2 new=$PGDATA.new bin libraries state setting value init=()
    shift 2
    for bin in /mnt/old/usr/{lib/postgresql/"$old",local}/bin; do [ -x "$bin/pg_ctl" ] && break; done ||
        fail "the image in \`upgrade_from\` has no programs of PostgreSQL $old"
    libraries=$(old_libraries)
    state=$(LC_ALL=C LD_LIBRARY_PATH=$libraries "$bin/pg_controldata") ||
        fail 'the previous programs do not run in this image. Both images must be Debian, or both Alpine; otherwise use a dump'
    grep -q 'cluster state: *shut down$' <<< "$state" && [ ! -d "${PGDATA%/*}/.proffer-log" ] ||
        fail "PostgreSQL $old was not shut down cleanly; start it with its own image, and upgrade again"
    [ ! -e "$PGDATA.v$own" ] && [ ! -e "$PGDATA.v$old" ] || fail 'data of an earlier upgrade is kept; delete it with `major delete-old`'
    if ! grep -q 'checksum version: *0$' <<< "$state"; then init+=(--data-checksums); elif ((own >= 18)); then init+=(--no-data-checksums); fi
    init+=(--wal-segsize=$(($(sed -n 's/^Bytes per WAL segment: *//p' <<< "$state") >> 20)))
    log "upgrading from PostgreSQL $old to $own"
    delete_version "$PGDATA" "$own"
    await initdb --pgdata="$new" --username=postgres --auth=trust --encoding=UTF8 --no-instructions "${init[@]}" || exit
    cp "$PGDATA"/{pg_hba,pg_ident,postgresql.auto}.conf "$collation" "$new" || exit
    echo 'local all all trust' > "$run/upgrade_hba.conf"
    for setting; do
        value=${setting#*=}
        value=${value//\\/\\\\}
        echo "${setting%%=*} = '${value//\'/\'\'}'"
    done > "$run/upgrade.conf"
    local options="-c config_file=$run/upgrade.conf -c hba_file=$run/upgrade_hba.conf"
    if ! await env -C "$run" LD_LIBRARY_PATH="$libraries" PGCTLTIMEOUT=3600 pg_upgrade --username=postgres --old-bindir="$bin" \
        --old-datadir="$PGDATA" --new-datadir="$new" --socketdir="$run" --old-options="$options" --new-options="$options" > "$run/upgrade" 2>&1; then
        cat "$run/upgrade" >&2
        # The causes come last, where `proffer` shows them.
        grep -hE 'FATAL|ERROR:|error:' "$new"/pg_upgrade_output.d/*/log/*.log | tail -n 3 >&2
        head -qn 5 "$new"/pg_upgrade_output.d/*/*.txt >&2 2> /dev/null
        delete_version "$PGDATA" "$own"
        rm -rf "$new"
        fail "pg_upgrade has failed, and the data of PostgreSQL $old is unchanged"
    fi
    [ ! -e "$run/update_extensions.sql" ] || { log 'these statements update the extensions:' && cat "$run/update_extensions.sql" >&2; }
    [ "$(< "$collation")" = "$own_libraries" ] || echo "$unfinished" > "$new/${collation##*/}"
    echo "$old" > "$new/${unused##*/}" && sync "$new"/*.conf "$new"/proffer_* "$new" || exit
    exchange "$old" "$new"
}

# Returns once $PGDATA is of this image's version, or is absent.
check_major() {
    local old own
    own=$(postgres --version | sed -E 's/^[^)]*\) ([0-9]+).*/\1/')
    if [ -L "$PGDATA.next" ]; then
        [ -d "$PGDATA" ] || mv -T "$(readlink "$PGDATA.next")" "$PGDATA" || exit
        sync "${PGDATA%/*}" && rm "$PGDATA.next" || exit
    fi
    tidy
    old=$(cat "$PGDATA/PG_VERSION" 2> /dev/null) && [ "$old" != "$own" ] || return 0
    if [ -n "$hosts" ] && is_stale; then
        until find_primary; do
            ! is_chosen || fail "this image cannot open data of PostgreSQL $old"
            report "this copy is of PostgreSQL $old; waiting for a primary"
            pause 5
        done
        # A standby's copy from an earlier change is outdated twice, and the primary has its own.
        # This one may lack commits, so it is never reverted to.
        touch "$PGDATA/proffer_behind" && sync "$PGDATA" || exit
        rm -rf "$PGDATA.v$old" && mv -T "$PGDATA" "$PGDATA.v$old" && sync "${PGDATA%/*}" || exit
    elif [ "$(cat "$unused" 2> /dev/null)" = "$own" ] && [ -d "$PGDATA.v$own" ]; then
        exchange "$old" "$PGDATA.v$own"
        delete_version "$PGDATA" "$old" && rm -rf "$PGDATA.v$old"
    elif [ "$count" = 0 ] && $REVERT && [ -d "$PGDATA.v$own" ] && [ ! -e "$PGDATA.v$own/proffer_behind" ]; then
        exchange "$old" "$PGDATA.v$own"
    elif [ "$count" = 0 ] && [ -d /mnt/old/usr ] && ((old < own)); then
        upgrade_major "$old" "$own" "$@"
    else
        fail "this image cannot open data of PostgreSQL $old. Set image=postgres:$old; the command \`major upgrade\` then converts the data"
    fi
}
