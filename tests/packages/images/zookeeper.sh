# Image: library/zookeeper:3.9.5
debian libstdc++6
temurin jre 17
home=/apache-zookeeper-3.9.5-bin
account zookeeper 1000 /home/zookeeper /conf /data /datalog /logs $home
maven $home/lib org.apache.zookeeper:zookeeper:3.9.5 commons-cli:commons-cli:1.5.0 io.dropwizard.metrics:metrics-core:4.1.12.1 \
    org.xerial.snappy:snappy-java:1.1.10.5 ch.qos.logback:logback-classic:1.3.15
# The launchers are in the source release.
artifact /from org.apache.zookeeper:parent:3.9.5:zip:source-release
python3 -m zipfile --extract "$root"/from/*.zip "$root/from"
install -D --target-directory "$root$home/bin" "$root"/from/*/bin/*.sh
rm -r "${root:?}/from"
path=$path:$home/bin
finish --config.workingdir $home --config.env JAVA_HOME=/opt/java/openjdk --config.env ZOOCFGDIR=/conf
