# MariaDB, with the entry point of library/mysql.
bootstrap mariadb-server --customize-hook='rm -r "$1"/var/lib/mysql/* && sed -i /^bind-address/d "$1"/etc/mysql/mariadb.conf.d/*.cnf'
script /usr/local/bin/docker-entrypoint.sh <<'END'
set -e
if [ "$(id -u)" = 0 ]; then
    mkdir -p /run/mysqld
    chown -R mysql: /var/lib/mysql /run/mysqld
    exec setpriv --reuid=mysql --regid=mysql --init-groups "$0" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
    [ -z "$MYSQL_RANDOM_ROOT_PASSWORD" ] || MYSQL_ROOT_PASSWORD=$(head -c 24 /dev/urandom | base64)
    : "${MYSQL_ROOT_PASSWORD:?}"
    mariadb-install-db --skip-test-db --skip-name-resolve
    mariadbd --bootstrap <<SQL
FLUSH PRIVILEGES;
GRANT ALL ON *.* TO root@'%' IDENTIFIED BY '$MYSQL_ROOT_PASSWORD' WITH GRANT OPTION;
${MYSQL_DATABASE:+CREATE DATABASE $MYSQL_DATABASE;}
${MYSQL_USER:+GRANT ALL ON $MYSQL_DATABASE.* TO $MYSQL_USER IDENTIFIED BY '$MYSQL_PASSWORD';}
SQL
fi
exec "$@" --skip-name-resolve
END
cat > "$dir/config.json" <<'END'
{"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["mysqld"], "Volumes": {"/var/lib/mysql": {}}}
END
