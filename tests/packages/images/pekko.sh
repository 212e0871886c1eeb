# Image: library/eclipse-temurin:17-jre
debian $JAVA
finish
