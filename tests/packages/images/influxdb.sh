# Image: library/influxdb:1.12
debian influxdb,influxdb-client
account influxdb 1500 /home/influxdb /home/influxdb /var/lib/influxdb
finish
