# PostgreSQL for both sides of the benchmark, and Patroni with etcd for one of them.
bootstrap postgresql-15,etcd-server,etcd-client,python3-psycopg2 --customize-hook='rm -rf "$1"/var/lib/postgresql/15' \
    --customize-hook='chroot "$1" sh -c "ln -s /usr/lib/postgresql/15/bin/* /usr/local/bin && install -d -m 1777 /var/lib/postgresql/data"'
/usr/bin/python3 -m pip install --quiet --target "$root/opt/patroni" 'patroni[etcd3]==4.0.7'
echo '{"Env": ["PYTHONPATH=/opt/patroni", "PGDATA=/var/lib/postgresql/data"], "StopSignal": "SIGINT"}' > "$dir/config.json"
