#!/bin/sh
# An example for the agent's --device-check. It has not been run against a real GPU.
#
# A GPU is unhealthy if it has uncorrected memory errors since the driver was loaded. One that nvidia-smi cannot query is left
# out, so the agent withholds it. MIG devices are as healthy as their GPU.
set -eu
command -v nvidia-smi >/dev/null

query() {
    nvidia-smi --format=csv,noheader,nounits \
        --query-gpu=uuid,name,memory.total,pci.bus_id,ecc.errors.uncorrected.volatile.total "$@"
}

list=$(nvidia-smi -L) || true
# One lost GPU can fail the query for all.
gpus=$(query) || gpus=$(for uuid in $(echo "$list" | grep -o 'GPU-[0-9a-f-]*'); do query -i "$uuid" || true; done)

printf '%s\n%s\n' "$gpus" "$list" | awk -F', ' '
$1 ~ /^GPU-/ {
    healthy[$1] = ($5 == "0" || $5 == "[N/A]") ? "true" : "false"
    printf "{\"name\":\"%s\",\"healthy\":%s,\"model\":\"%s\",\"memory_bytes\":%.0f,\"pci\":\"%s\"}\n",
        $1, healthy[$1], $2, $3 * 1048576, $4
    found = 1
}
match($0, /UUID: [^)]*/) {
    uuid = substr($0, RSTART + 6, RLENGTH - 6)
    if ($0 ~ /^GPU /) parent = uuid
    if (!(uuid in healthy)) printf "{\"name\":\"%s\",\"healthy\":%s}\n", uuid, (parent in healthy) ? healthy[parent] : "false"
}
# Empty output would leave the last results in force.
END { if (!found) print "{\"name\":\"all\",\"healthy\":false}" }'
