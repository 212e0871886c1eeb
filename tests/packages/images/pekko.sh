# Image: library/eclipse-temurin:17-jre
debian libstdc++6
temurin jre 17
finish --config.env JAVA_HOME=/opt/java/openjdk
