# Image: library/influxdb:1.12
debian influxdb,influxdb-client
account influxdb 1500 /var/lib/influxdb
finish
