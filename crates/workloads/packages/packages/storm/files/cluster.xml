<Configuration shutdownHook="disable">
  <Appenders>
    <Console name="console" target="SYSTEM_ERR"><PatternLayout pattern="%d %p %c{1} %m%n"/></Console>
  </Appenders>
  <Loggers>
    <Logger name="org.apache.storm.StormSubmitter" level="INFO"/>
    <Logger name="org.apache.storm.command" level="INFO"/>
    <Root level="${sys:log.level:-INFO}"><AppenderRef ref="console"/></Root>
  </Loggers>
</Configuration>
