# Like library/redmine, it migrates the database at each start, and exits if that is not up yet.
# Debian's package finds its databases by their documentation, and loops forever without any.
bootstrap redmine,redmine-sqlite,ruby-mysql2,puma --dpkgopt='path-include=/usr/share/doc/redmine*' \
    --customize-hook='echo "gem \"puma\"" >> "$1"/usr/share/redmine/Gemfile'
mkdir -p "$root/usr/src/redmine/files" "$root/etc/redmine/default"
echo 'default: {attachments_storage_path: /usr/src/redmine/files}' > "$root/etc/redmine/default/configuration.yml"
script /docker-entrypoint.sh <<'END'
set -e
if [ "$(id -u)" = 0 ]; then
    cat > /etc/redmine/default/database.yml <<YAML
production:
  adapter: mysql2
  host: $REDMINE_DB_MYSQL
  username: ${REDMINE_DB_USERNAME:-root}
  password: $REDMINE_DB_PASSWORD
  database: ${REDMINE_DB_DATABASE:-redmine}
  encoding: utf8mb4
YAML
    bundle install --local --quiet
    mkdir -p tmp
    chown -R www-data: /usr/src/redmine/files tmp
    exec setpriv --reuid=www-data --regid=www-data --init-groups "$0" "$@"
fi
export SECRET_KEY_BASE="$REDMINE_SECRET_KEY_BASE"
bundle exec rake db:migrate
exec "$@"
END
cat > "$dir/config.json" <<'END'
{"Entrypoint": ["/docker-entrypoint.sh"], "Cmd": ["ruby", "bin/rails", "server", "-b", "0.0.0.0"], "WorkingDir": "/usr/share/redmine",
 "Volumes": {"/usr/src/redmine/files": {}}, "Env": ["RAILS_ENV=production", "RAILS_SERVE_STATIC_FILES=1", "HOME=/tmp", "SCHEMA=/dev/null"]}
END
