#!/bin/sh
# start.sh CLASS. A package holds only text, so the counter is compiled here.
set -e
if [ ! -e app.jar ]; then
    java -XX:TieredStopAtLevel=1 -jar ecj.jar -17 -nowarn -proc:none -d classes -cp "$(printf '%s:' lib/*.jar)" /opt/pekko/Counter.java
fi
exec java -XX:MaxRAMPercentage=50 -Dconfig.file=/opt/pekko/cluster.conf -cp 'app.jar:classes:lib/*' "$1"
