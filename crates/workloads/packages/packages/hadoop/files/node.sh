#!/bin/sh
# Starts a NodeManager. It and, through yarn-site.xml, its containers listen only on the agent's address.
java -XX:TieredStopAtLevel=1 --add-exports java.base/jdk.internal.org.objectweb.asm=ALL-UNNAMED \
    /etc/yarn/Confine.java /tmp/confine "$HOST" ||
    echo "warning: the shuffle service and jobs listen on every address; use an image with JDK 17 or 21 to prevent that" >&2
export HADOOP_OPTS="$HADOOP_OPTS --patch-module=java.base=/tmp/confine"
exec /opt/hadoop/bin/yarn nodemanager
