#!/bin/sh
# layout.sh DIR: runs images.sh in DIR/made, unless its current version has completed there. Needs root.
set -eu

recipe=$(dirname "$0")/images.sh
mkdir -p "$1"
exec 9> "$1/lock"
flock 9
if cmp -s "$recipe" "$1/made/recipe"; then
    exit
fi
rm -rf "$1/made"
mkdir "$1/made"
# The namespaces ensure that no mount or process outlives a failure.
exec unshare --mount-proc --propagation private --pid --fork --kill-child \
    sh -c 'sh "$0" "$1" && cp "$0" "$1/recipe"' "$recipe" "$1/made"
