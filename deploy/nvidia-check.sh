#!/bin/sh
# An example for the agent's --device-check. It has not been run against a real GPU.
#
# A GPU is unhealthy if it has uncorrected memory errors since the driver was loaded, or if nvidia-smi cannot query it.
set -eu

gpus=$(nvidia-smi --format=csv,noheader,nounits \
    --query-gpu=uuid,name,memory.total,pci.bus_id,ecc.errors.uncorrected.volatile.total)
echo "$gpus" | awk -F', ' '$1 ~ /^GPU-/ {
    healthy = ($5 == "0" || $5 == "[N/A]") ? "true" : "false"
    printf "{\"name\":\"%s\",\"healthy\":%s,\"model\":\"%s\",\"memory_bytes\":%.0f,\"pci\":\"%s\"}\n",
        $1, healthy, $2, $3 * 1048576, $4
}'
