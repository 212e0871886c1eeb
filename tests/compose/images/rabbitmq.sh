# As library/rabbitmq, it names its node and its data directory after the host name, and has a VOLUME.
bootstrap rabbitmq-server,python3-pika --customize-hook='rm -rf "$1"/var/lib/rabbitmq/mnesia "$1"/var/lib/rabbitmq/.erlang.cookie'
script /usr/local/bin/docker-entrypoint.sh <<'END'
set -e
chown -R rabbitmq: /var/lib/rabbitmq
exec setpriv --reuid=rabbitmq --regid=rabbitmq --init-groups "$@"
END
cat > "$dir/config.json" <<'END'
{"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["/usr/lib/rabbitmq/bin/rabbitmq-server"], "Volumes": {"/var/lib/rabbitmq": {}},
 "Env": ["HOME=/var/lib/rabbitmq", "RABBITMQ_LOGS=-"]}
END
