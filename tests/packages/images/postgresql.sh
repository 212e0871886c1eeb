# Image: library/postgres:18
debian libstdc++6
# Since 18, the official image has no /var/lib/postgresql/data.
account postgres 999 /var/lib/postgresql /var/lib/postgresql
chmod 1777 "$root/var/lib/postgresql"
english
home=/usr/lib/postgresql/18
conda $home postgresql=18
prefix=$root$home
# The tools of its dependencies.
for program in "$prefix"/bin/*; do
    grep -q "\"bin/${program##*/}\"" "$prefix"/conda-meta/postgresql-*.json || rm "$program"
done
rm -r "$prefix/conda-meta" "$prefix/include"
# The official image listens on every address unless it is told otherwise.
sed -i "s/^#listen_addresses = 'localhost'/listen_addresses = '*'/" "$prefix/share/postgresql.conf.sample"
without $PROCPS
path=$path:$home/bin
finish --config.env LANG=en_US.utf8 --config.env PG_MAJOR=18 --config.env PGDATA=/var/lib/postgresql/18/docker \
    --config.volume /var/lib/postgresql --config.stopsignal SIGINT
