#!/bin/sh
# rack.sh HOST…: prints their racks for a NameNode. The hook `refresh` adds the DataNodes that are placed after its start.
racks='{{#pods.data}}{{host}}={{failure_domain}} {{/pods.data}}'
[ ! -e /tmp/racks ] || read -r racks < /tmp/racks
for host; do
    rack=default-rack
    for entry in $racks; do [ "${entry%=*}" != "$host" ] || rack=${entry#*=}; done
    echo "/$rack"
done
