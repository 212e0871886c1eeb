# Image: library/nginx:1.30
debian nginx
account nginx 101 /nonexistent
finish --config.stopsignal SIGQUIT
