#!/bin/sh
# images.sh DIR: makes images of real software from this machine's Debian packages, in DIR/layout, a layout of the Open
# Container Initiative. They share their lowest layer. Runs as root, in a mount namespace of its own.
set -eu

# What programs do not read. PostgreSQL uses LLVM for long queries only.
unread="man doc locale info lintian"
llvm="path-exclude=/usr/lib/*/libLLVM* path-exclude=/usr/lib/*/libz3*"

# layer NAME PACKAGE…: what installing these packages adds to the base. Leaves it mounted, for more to be added.
layer() {
    name=$1
    root=$dir/$name/root
    shift
    mkdir -p "$dir/$name/upper" "$dir/$name/work" "$root"
    mount -t overlay overlay "$root" \
        -o "lowerdir=$base,upperdir=$dir/$name/upper,workdir=$dir/$name/work,volatile"
    mount -t proc proc "$root/proc"
    # Java's package makes links there.
    mkdir -p "$root/usr/share/man/man1"
    apt-get install --yes --no-install-recommends \
        -o Dir="$root" -o Dir::State::Status="$root/var/lib/dpkg/status" -o DPkg::Chroot-Directory="$root" "$@"
}

# Packs the layer.
packed() {
    umount "$root/proc" "$root"
    tar --create --file "$dir/$name.tar" --directory "$dir/$name/upper" --numeric-owner --sort=name \
        --exclude=./var/cache --exclude=./var/lib/apt .
    rm -r "${dir:?}/$name"
}

# What images begin with that are made as those of Docker's library: as root they give the server's directory to its user,
# become that user, and go on. Reads the rest of the script.
entrypoint() {
    { echo '#!/bin/bash' && cat; } > "$root/usr/local/bin/docker-entrypoint.sh"
    chmod 755 "$root/usr/local/bin/docker-entrypoint.sh"
}

# Called by mmdebstrap, which keeps packages from starting services.
layers() {
    base=$1 dir=$2
    export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" DEBIAN_FRONTEND=noninteractive
    layer redis redis-server gosu
    mkdir "$root/data"
    entrypoint <<'END'
set -e
if [ "$1" = redis-server ] && [ "$(id -u)" = 0 ]; then
    find . \! -user redis -exec chown redis '{}' +
    exec gosu redis "$0" "$@"
fi
exec "$@"
END
    packed
    layer nginx nginx
    ln -sf /dev/stdout "$root/var/log/nginx/access.log"
    ln -sf /dev/stderr "$root/var/log/nginx/error.log"
    # Not through the link in `sites-enabled`, which would lead to this machine's.
    echo 'server { listen 80; root /usr/share/nginx/html; }' > "$root/etc/nginx/sites-available/default"
    packed
    layer postgres postgresql gosu
    # The path has the version.
    ln -s "$(cd "$root" && echo /usr/lib/postgresql/*/bin)" "$root/usr/local/postgres"
    rm -r "$root"/var/lib/postgresql/*
    sed -i "s/^#listen_addresses = .*/listen_addresses = '*'/" "$root"/usr/share/postgresql/*/postgresql.conf.sample
    entrypoint <<'END'
set -e
if [ "$1" = postgres ] && [ "$(id -u)" = 0 ]; then
    mkdir -p "$PGDATA" /run/postgresql
    chown -R postgres "$PGDATA" /run/postgresql
    chmod 700 "$PGDATA"
    exec gosu postgres "$0" "$@"
fi
if [ "$1" = postgres ] && [ ! -s "$PGDATA/PG_VERSION" ]; then
    method=${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}
    initdb --username=postgres --pwfile=<(printf '%s\n' "${POSTGRES_PASSWORD:-unused}") --auth="$method"
    echo "host all all all $method" >> "$PGDATA/pg_hba.conf"
fi
exec "$@"
END
    packed
    layer tomcat tomcat10-common adduser
    chroot "$root" adduser --system --group --home /srv/tomcat tomcat
    packed
    layer gunicorn gunicorn python3-flask adduser
    chroot "$root" adduser --system --group --home /srv/app app
    packed
}

# image NAME FLAG…: the base, the layer NAME, and what `umoci config` is told.
image() {
    at=$dir/layout:$1
    umoci tag --image "$dir/layout:base" "$1"
    umoci raw add-layer --image "$at" "$dir/$1.tar"
    rm "$dir/$1.tar"
    shift
    umoci config --image "$at" "$@"
}

if [ "$1" = layers ]; then
    layers "$2" "$3"
    exit
fi
dir=$1
set --
for kind in $unread; do
    set -- "$@" --dpkgopt="path-exclude=/usr/share/$kind/*"
done
for option in $llvm; do
    set -- "$@" --dpkgopt="$option"
done
. /etc/os-release
sources=$(apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) $(COMPONENT)' 'Created-By: Packages' 'Origin: Debian') || true
: "${sources:?apt has no lists of Debian}"
echo "$sources" |
    mmdebstrap --variant=essential "$@" --customize-hook="sh '$0' layers \"\$1\" '$dir'" \
        "$VERSION_CODENAME" "$dir/base.tar" -

umoci init --layout "$dir/layout"
umoci new --image "$dir/layout:base"
umoci raw add-layer --image "$dir/layout:base" "$dir/base.tar"
rm "$dir/base.tar"
path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
image redis --config.workingdir /data --config.env "PATH=$path" --config.entrypoint docker-entrypoint.sh \
    --config.cmd redis-server --config.exposedports 6379/tcp
image nginx --config.env "PATH=$path" --config.stopsignal SIGQUIT \
    --config.cmd nginx --config.cmd -g --config.cmd 'daemon off;' --config.exposedports 80/tcp
image postgres --config.env "PATH=/usr/local/postgres:$path" --config.env PGDATA=/var/lib/postgresql/data \
    --config.entrypoint docker-entrypoint.sh --config.stopsignal SIGINT --config.cmd postgres \
    --config.exposedports 5432/tcp
image tomcat --config.user tomcat --config.workingdir /srv/tomcat --config.env "PATH=$path" \
    --config.env CATALINA_BASE=/srv/tomcat --config.entrypoint /usr/share/tomcat10/bin/catalina.sh --config.cmd run
image gunicorn --config.user app --config.workingdir /srv/app --config.env "PATH=$path" \
    --config.entrypoint gunicorn --config.cmd app:app
umoci config --image "$dir/layout:gunicorn" --tag python --clear config.entrypoint --config.user root --config.cmd python3
umoci rm --image "$dir/layout:base"
