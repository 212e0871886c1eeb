<!-- A supervisor logs its workers' output. `direct` bypasses System.out, which a worker redirects to its log. -->
<Configuration shutdownHook="disable">
  <Appenders>
    <Console name="console" direct="true"><PatternLayout pattern="%p %c{1} %m%n"/></Console>
    <Console name="copy" direct="true"><PatternLayout pattern="${sys:storm.id} %m%n"/></Console>
  </Appenders>
  <Loggers>
    <Logger name="STDERR" level="INFO" additivity="false"><AppenderRef ref="copy"/></Logger>
    <Root level="INFO"><AppenderRef ref="console"/></Root>
  </Loggers>
</Configuration>
