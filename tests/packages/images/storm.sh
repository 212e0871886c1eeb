# Image: library/storm:2.8.3
debian libstdc++6,python3
temurin jre 17
home=/apache-storm version=2.8.3
account storm 1000 /home/storm /conf /data /logs $home
maven $home/lib-worker org.apache.storm:storm-client:$version
maven $home/lib org.apache.storm:storm-server:$version commons-cli:commons-cli:1.9.0
# Without its dependencies: the commands do not need those for Clojure, which Maven Central lacks.
artifact $home/lib org.apache.storm:storm-core:$version
finish --config.workingdir $home --config.env STORM_CONF_DIR=/conf --config.env JAVA_HOME=/opt/java/openjdk
