# Like library/wordpress, it copies itself into its volume at the first start.
bootstrap apache2,libapache2-mod-php,php-xml,wordpress,wordpress-theme-twentytwentythree \
    --customize-hook='chroot "$1" sh -ec "
        cp -rL /usr/share/wordpress /usr/src/wordpress
        rm -f /var/www/html/index.html /usr/src/wordpress/.htaccess
        chown www-data: /var/www/html
        chmod 1777 /var/www/html
        ln -sf /dev/stderr /var/log/apache2/error.log
        ln -sf /dev/stdout /var/log/apache2/access.log"'
mkdir -p "$root/usr/src/wordpress"
cat > "$root/usr/src/wordpress/wp-config.php" <<'END'
<?php
foreach (['DB_HOST', 'DB_USER', 'DB_PASSWORD', 'DB_NAME'] as $name) {
    define($name, getenv("WORDPRESS_$name"));
}
define('WP_HTTP_BLOCK_EXTERNAL', true);
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
END
script /usr/local/bin/docker-entrypoint.sh <<'END'
set -e
if [ ! -e index.php ]; then
    tar --create --directory /usr/src/wordpress --owner www-data --group www-data . | tar --extract
fi
exec "$@"
END
script /usr/local/bin/apache2-foreground <<'END'
. /etc/apache2/envvars
mkdir -p "$APACHE_RUN_DIR"
rm -f "$APACHE_PID_FILE"
exec apache2 -DFOREGROUND
END
cat > "$dir/config.json" <<'END'
{"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["apache2-foreground"], "WorkingDir": "/var/www/html",
 "Volumes": {"/var/www/html": {}}, "StopSignal": "SIGWINCH"}
END
