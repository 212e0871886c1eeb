# Image: library/postgres:15
debian postgresql-15
account postgres 999 /var/lib/postgresql /var/lib/postgresql /var/lib/postgresql/data
chmod 1777 "$root/var/lib/postgresql" "$root/var/lib/postgresql/data"
english
# The official image listens on every address unless it is told otherwise.
sample=usr/share/postgresql/15/postgresql.conf.sample
mkdir -p "$root/from" "$root/${sample%/*}"
(cd "$root/from" && apt-get -qq -o APT::Sandbox::User=root download postgresql-15 && dpkg-deb --extract ./*.deb .)
sed "s/^#listen_addresses = 'localhost'/listen_addresses = '*'/" "$root/from/$sample" > "$root/$sample"
rm -r "${root:?}/from"
without $PROCPS
# Last, so that `psql` and others are Debian's wrappers, as in the official image.
path=$path:/usr/lib/postgresql/15/bin
finish --config.env LANG=en_US.utf8 --config.env PG_MAJOR=15 --config.env PGDATA=/var/lib/postgresql/data --config.stopsignal SIGINT
