<configuration>
  <appender name="console" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%date{ISO8601} %-5level %msg%n</pattern></encoder>
  </appender>
  <!-- node.sh reads why a node could not join. -->
  <appender name="errors" class="ch.qos.logback.core.FileAppender">
    <file>${proffer.errors}</file>
    <filter class="ch.qos.logback.classic.filter.ThresholdFilter"><level>ERROR</level></filter>
    <encoder><pattern>%msg %ex{1}%n</pattern></encoder>
  </appender>
  <root level="INFO"><appender-ref ref="console"/><appender-ref ref="errors"/></root>
</configuration>
