# Image: library/cassandra:5.0
debian libstdc++6,python3
temurin jre 17
account cassandra 999 /home/cassandra /var/lib/cassandra /var/log/cassandra /etc/cassandra
maven /opt/cassandra/lib org.apache.cassandra:cassandra-all:5.0.9
pip install --quiet --disable-pip-version-check --root-user-action ignore --target "$root/opt/cassandra/pylib" \
    --python-version 3.11 --only-binary :all: cqlsh==6.2.2
ln -s /var/lib/cassandra "$root/opt/cassandra/data"
# The Maven artifact has no launchers.
java='java -XX:TieredStopAtLevel=1 -cp "/opt/cassandra/lib/*"'
for package in java.base/jdk.internal.misc java.base/jdk.internal.ref java.base/sun.nio.ch java.base/java.io \
    java.base/java.lang java.base/java.lang.reflect java.base/java.nio java.base/java.util java.base/java.util.concurrent \
    java.base/java.util.concurrent.atomic java.base/java.math java.base/java.net java.management.rmi/com.sun.jmx.remote.internal.rmi \
    java.management/com.sun.jmx.remote.security java.rmi/sun.rmi.registry java.rmi/sun.rmi.server java.sql/java.sql \
    jdk.management/com.sun.management.internal; do
    java="$java --add-opens $package=ALL-UNNAMED"
done
# The real order, in which the last flag wins: cassandra-env.sh, JVM_EXTRA_OPTS, the launcher, its arguments.
script /opt/cassandra/bin/cassandra <<END
[ "\$1" = -f ] && shift
exec $java -XX:+UseG1GC -Xmx"\$MAX_HEAP_SIZE" -javaagent:\$(echo /opt/cassandra/lib/jamm-*.jar) -Djdk.attach.allowAttachSelf=true \\
    -Dcassandra.jmx.local.port=7199 \${JVM_EXTRA_OPTS:-} -Dlogback.configurationFile=logback.xml \\
    -Dcassandra.storagedir=/opt/cassandra/data -Dcassandra-foreground=yes "\$@" org.apache.cassandra.service.CassandraDaemon
END
script /opt/cassandra/bin/nodetool <<END
# The real one reads cassandra-env.sh without the server's G1 flag, and so demands both sizes or neither.
if [ "\${MAX_HEAP_SIZE:+set}" != "\${HEAP_NEWSIZE:+set}" ]; then
    echo 'only one of MAX_HEAP_SIZE and HEAP_NEWSIZE is set'
    exit 1
fi
exec $java -Xmx"\${MAX_HEAP_SIZE:-128m}" -Dlogback.configurationFile=/opt/cassandra/logback-tools.xml org.apache.cassandra.tools.NodeTool "\$@"
END
echo '<configuration><root level="OFF"/></configuration>' > "$root/opt/cassandra/logback-tools.xml"
script /opt/cassandra/bin/cqlsh <<'END'
PYTHONPATH=/opt/cassandra/pylib exec python3 /opt/cassandra/pylib/bin/cqlsh "$@"
END
path=/opt/cassandra/bin:$path
finish --config.env CASSANDRA_HOME=/opt/cassandra --config.env CASSANDRA_CONF=/etc/cassandra
