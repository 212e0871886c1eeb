# Functions for the hooks. They use the servers' HTTP ports where they can, because a JVM takes seconds to start.
set -eu
fail() { echo "$*" >&2; exit 1; }

# pause REASON: waits for the next poll. After two minutes it fails instead, so that the reason is shown and the retry gets
# the current addresses.
pause() {
    [ $SECONDS -lt 120 ] || fail "$*"
    sleep 2
}

# http METHOD ADDRESS PATH: prints the response with its headers.
http() {
    timeout "${LIMIT:-20}" bash -c 'exec <> "/dev/tcp/${1%:*}/${1##*:}" &&
        printf "%s %s HTTP/1.0\r\nHost: %s\r\nContent-Length: 0\r\n\r\n" "$0" "$2" "$1" >&0 && exec cat' "$@" 2> /dev/null
}

# jmx ADDRESS SERVICE BEAN [ATTRIBUTE]: prints it without quotes and spaces, or nothing.
jmx() {
    local query="qry=Hadoop:service=$2,name=$3"
    [ $# = 3 ] || query="get=Hadoop:service=$2,name=$3::$4"
    http GET "$1" "/jmx?$query" | tr -d '\\" \r' | tr '\n' ,
}

# field NAME TEXT: prints a value from the output of `jmx`.
field() {
    local pattern="[{,[]$1[:=]([^],}]*)"
    [[ ! $2 =~ $pattern ]] || echo "${BASH_REMATCH[1]}"
}

# value ADDRESS BEAN ATTRIBUTE, of a NameNode.
value() { field "$3" "$(jmx "$1" NameNode "$2" "$3")"; }

# Prints the HTTP addresses of the NameNodes, as of this pod's start.
configured_names() { grep -o 'http-address[^/]*/name><value>[^<]*' /etc/hdfs/core-site.xml | cut -d '>' -f 3; }

# find_active HTTP_ADDRESS…: sets $active.
find_active() {
    for active; do
        [ "$(value "$active" NameNodeStatus State)" != active ] || return 0
    done
    return 1
}

# Tools share the server's memory limit.
tool() {
    HADOOP_OPTS='-Xmx64m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dhadoop.root.logger=ERROR,console' /opt/hadoop/bin/hdfs "$@" < /dev/null
}

# admin HTTP_ADDRESS ARG…: runs dfsadmin against one NameNode.
admin() { tool dfsadmin -fs "hdfs://$(value "$1" NameNodeStatus HostAndPort)" "${@:2}"; }

# A NameNode decommissions the DataNodes in a local file, which a DataNode's hook cannot write. The hook therefore stores
# its address in this attribute of the root directory, and name.sh copies it.
attribute() { http "$1" "$active" "/webhdfs/v1/?user.name=$(id -un)&xattr.name=trusted.leaving&$2"; }

# Prints the address, or nothing. Fails if the active NameNode does not respond.
leaving() {
    local response pattern='"value":"\\"([^\\]*)'
    response=$(attribute GET 'op=GETXATTRS&encoding=text') || return 1
    if [[ $response =~ $pattern ]]; then echo "${BASH_REMATCH[1]}"; else [[ $response == *XAttrNotFound* || $response == *"not found"* ]]; fi
}
