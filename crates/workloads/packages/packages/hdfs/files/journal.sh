# journal.sh NAMESERVICE NAMENODES JOURNALNODES, each a list of HTTP addresses: catches this JournalNode up.
#
# A NameNode stops writing to a JournalNode that has missed an edit until the next segment starts, and never fills the gap.
# A new JournalNode stays unformatted, and so outside every quorum, until it has all segments since the last checkpoint.
. /etc/hdfs/common.sh
service=$1 names=$2 self=$HOST:$PORT_HTTP peers=
for address in $3; do [ "$address" = "$self" ] || peers="$peers $address"; done
current=/data/journal/$service/current new=/data/new

transaction() { field "$2" "$(jmx "$1" NameNode NameNodeInfo JournalTransactionInfo)"; }
segment() { printf '%s/edits_%019d-' "$1" "$2"; }

# download PEER FIRST DIRECTORY: copies a finalized segment.
download() {
    LIMIT=3600 http GET "$1" "/getJournal?jid=$service&segmentTxId=$2&inProgressOk=false" | {
        name= length=
        while read -r key text && [ -n "$text" ]; do
            case $key in
                X-Image-Edits-Name:) name=${text%$'\r'} ;;
                Content-Length:) length=${text%$'\r'} ;;
            esac
        done
        [[ $name =~ ^edits_[0-9]+-[0-9]+$ ]] && cat > /data/download && [ "$(stat -c %s /data/download)" = "$length" ] &&
            sync /data/download && mv /data/download "$3/$name"
    }
}

# fill DIRECTORY END: copies the missing segments from the older checkpoint of the two NameNodes up to the transaction END.
fill() {
    local next=$2 checkpoint file
    for address in $names; do
        checkpoint=$(transaction "$address" MostRecentCheckpointTxId)
        [ -z "$checkpoint" ] || [ "$checkpoint" -ge "$next" ] || next=$((checkpoint + 1))
    done
    while [ "$next" -lt "$2" ]; do
        if file=$(compgen -G "$(segment "$1" "$next")*"); then
            next=$((10#${file##*-} + 1))
            continue
        fi
        for peer in $peers ''; do
            [ -n "$peer" ] || fail "no other JournalNode has the edits from $next on; both must run"
            ! download "$peer" "$next" "$1" || break
        done
        # The incomplete copy from before a restart.
        file=$(printf '%s/edits_inprogress_%019d' "$1" "$next")
        [ ! -e "$file" ] || mv "$file" "$file.stale"
    done
    sync "$1"
}

# Sets $end to a transaction such that all earlier ones are in finalized segments on a quorum.
roll() {
    while [ -n "$(value "$active" NameNodeInfo Safemode)" ]; do pause "waiting for the NameNode to leave safe mode"; done
    end=$(admin "$active" -rollEdits | grep -o '[0-9]*$' | tail -n 1)
    [ -n "$end" ] || fail "the NameNode cannot start a new segment; two JournalNodes must be in service"
}

until [ -e "$current/VERSION" ]; do
    formatted= silent=
    for peer in $peers; do
        status=$(jmx "$peer" JournalNode JournalNodeInfo JournalsStatus)
        case $status in *Formatted:true*) formatted=$peer ;; *JournalsStatus*) ;; *) silent=$peer ;; esac
    done
    # The first NameNode formats all three.
    [ -n "$formatted" ] || { [ -n "$silent" ] && [ "$POD_DATA" != first ]; } || exit 0
    if [ -z "$formatted" ] || [ -n "$silent" ] || ! find_active $names; then
        pause "waiting for the two other JournalNodes and an active NameNode"
        continue
    fi
    [ ! -e "$current/VERSION" ] || break
    roll
    mkdir -p $new/current /data/journal
    fill $new/current "$end"
    storage=$(jmx "$formatted" JournalNode JournalNodeInfo StorageInfos)
    echo storageType=JOURNAL_NODE > $new/current/VERSION
    for key in namespaceID=NamespaceId clusterID=ClusterId cTime=CreationTime layoutVersion=LayoutVersion; do
        text=$(field "${key#*=}" "$storage")
        echo "${key%=*}=${text:?the JournalNode at $formatted does not report its ${key#*=}}" >> $new/current/VERSION
    done
    sync $new/current/VERSION $new/current
    mv -T $new "${current%/*}"
    sync /data/journal
    kill "$(cat /tmp/journal.pid)"
    fail "restarting, because a JournalNode reads its storage only once"
done

# Without a writer there is nothing to miss.
find_active $names || exit 0
# Sets $end to the start of the segment that this process writes.
is_written() {
    local files=("$current"/edits_inprogress_*[0-9]) journals
    journals=$(jmx "$active" NameNode NameNodeInfo NameJournalStatus)
    [[ $journals =~ $HOST:$PORT_RPC\(Writtentxid[0-9]+(\([0-9]+txns/[0-9]+msbehind\))?\) && ${files[-1]} -nt /tmp/journal.pid ]] || return 1
    end=$((10#${files[-1]##*_}))
}
if ! is_written; then
    roll
    # After a replacement the NameNodes learn this address only later in the update. Until then, the two others get every edit.
    if [[ $(jmx "$active" NameNode NameNodeInfo NameJournalStatus) == *"$HOST:$PORT_RPC"[],\(]* ]]; then
        until is_written; do pause "the NameNode does not write to this JournalNode yet"; done
    fi
fi
fill "$current" "$end"
