# Image: prom/prometheus:v3.5.5
debian prometheus
install -d -o 65534 -g 65534 "$root/prometheus"
finish --config.user nobody --config.workingdir /prometheus
