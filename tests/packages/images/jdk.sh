# Image: library/eclipse-temurin:21-jdk
debian busybox,libstdc++6
java21
finish --config.env JAVA_HOME=/opt/java/openjdk
