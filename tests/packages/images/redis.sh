# Image: library/redis:7.2
debian redis-server
account redis 999 /home/redis /data
finish --config.workingdir /data
