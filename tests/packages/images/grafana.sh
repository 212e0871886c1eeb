# Image: test/not-grafana:1
# Grafana is AGPL, and is never downloaded or run. A placeholder answers the readiness check, so that the test can read the
# rendered files. The image also runs the test's InfluxDB.
debian influxdb,influxdb-client
account influxdb 1500 /home/influxdb /home/influxdb /var/lib/influxdb
account grafana 472:0 /home/grafana /var/lib/grafana
script /usr/share/grafana/bin/grafana <<'END'
exec perl -MIO::Socket::INET -e '
    $SIG{PIPE} = "IGNORE";
    $server = IO::Socket::INET->new(
        LocalAddr => $ENV{GF_SERVER_HTTP_ADDR}, LocalPort => $ENV{GF_SERVER_HTTP_PORT}, Listen => 8, ReuseAddr => 1) or die $!;
    while ($client = $server->accept) {
        while (<$client>) { last if /^\r$/ }
        print $client "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n";
        close $client;
    }'
END
finish --config.user 472
