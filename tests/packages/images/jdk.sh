# Image: library/eclipse-temurin:21-jdk
debian libstdc++6
temurin jdk 21
finish --config.env JAVA_HOME=/opt/java/openjdk
