# backup.sh base | log
#
# The hooks `backup` and `backup_log`, which run in the primary. The WAL that wal_keep_size retains is the only spool, so a
# target that is down neither fills the volume nor delays a commit.
set -uo pipefail
export LC_ALL=C PGUSER=proffer_internal PGDATABASE=postgres
export PGOPTIONS='-c search_path=pg_catalog -c statement_timeout=0 -c idle_session_timeout=0'
PATH=$(dirname "$(command -v postgres)"):$PATH
# Superusers can take every ordinary connection. Those for replication are counted apart.
sql=(psql --no-psqlrc --no-password -qAt --set=ON_ERROR_STOP=1 --dbname=replication=database)

if [ "$1" = base ]; then
    # pg_basebackup cannot write tablespaces to standard output. Without output, the agent copies the volume from one instant.
    [ -z "$(ls "$PGDATA/pg_tblspc")" ] || exit 0
    # The slot keeps the WAL that is written meanwhile, up to max_slot_wal_keep_size. It ends with this session.
    coproc slot { "${sql[@]}"; }
    echo "select pg_create_physical_replication_slot('proffer_backup_$$', true, true);" >&"${slot[1]}"
    read -r <&"${slot[0]}" || exit
    pg_basebackup --no-password --pgdata=- --format=tar --wal-method=fetch --checkpoint=fast --no-manifest
    exit
fi

# The cursor is `TERM:TIMELINE:SEGMENT POSITION`. A batch has the segments from that one to the present one, which is partial.
gap() { echo "$*" >&2; exit 3; }
# The last byte names the segment: at a boundary, PostgreSQL 17 and later would name one that may not exist yet.
state=$("${sql[@]}" -c "select pg_walfile_name(lsn - 1), lsn, (select setting from pg_settings where name = 'wal_segment_size')
    from pg_current_wal_flush_lsn() lsn") || exit 1
IFS='|' read -r file position size <<< "$state"
number() { echo $(((16#$1 << 32) / size + 16#$2)); }
timeline=${file:0:8} last=$(number "${file:8:8}" "${file:16:8}")
term=$(tail -n 1 "$PGDATA/proffer_terms") || exit 1
cursor="$term:$timeline:$last $position"
[ "$cursor" != "$LOG_CURSOR" ] || exit 0
cd "$PGDATA/pg_wal" || exit 1

first=$last
if [ -n "$LOG_CURSOR" ]; then
    IFS=': ' read -r old_term old_timeline first _ <<< "$LOG_CURSOR"
    grep -qxF "$old_term" "$PGDATA/proffer_terms" && ((16#$old_timeline <= 16#$timeline)) || gap 'the database was replaced'
    if [ "$old_timeline" != "$timeline" ]; then
        fork=$(sed -n "s/^$((16#$old_timeline))\t\([^\t]*\).*/\1/p" "$timeline.history")
        [ -n "$fork" ] || gap 'the database has another history'
        # The former primary may have archived commits that it never acknowledged.
        fork=$(((16#${fork%/*} << 32 | 16#${fork#*/}) / size))
        ((fork + 1 >= first)) || gap 'the database has returned to an earlier state'
        ((fork >= first)) || first=$fork
    fi
    ((first <= last)) || gap 'the database has returned to an earlier state'
fi

shopt -s nullglob
files=(*.history)
for ((segment = first; segment <= last; segment++)); do
    printf -v name %08X%08X $((segment * size >> 32)) $(((segment * size & 0xFFFFFFFF) / size))
    found=(????????"$name")
    ((${#found[@]})) || gap "the WAL segment $name has been recycled"
    files+=("${found[@]}")
done
echo "$cursor"
# Exit code 1 means that a file has changed. What is before the position has not.
tar --warning=no-file-changed -cf - "${files[@]}"
(($? <= 1)) || exit 1
# A segment that was recycled meanwhile may have been overwritten.
ls "${files[@]}" > /dev/null || exit 1
