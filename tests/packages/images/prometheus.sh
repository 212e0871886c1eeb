# Image: prom/prometheus:v3.5.0
debian prometheus
finish --config.user nobody
