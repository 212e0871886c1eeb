#!/bin/sh
# build.sh NAME DIR: builds the test image NAME.sh as DIR/layout:NAME, an OCI layout. Requires root.
#
# A test image has the programs, paths and user of the official image, and is built from Debian, Maven Central and PyPI.
# A recipe calls `debian` once, may add files below $root, and ends with `finish`.
set -eu
name=$1 dir=$2
here=$(cd "$(dirname "$0")" && pwd)
image=$dir/layout:$name
root=$dir/$name.root
path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
JAVA=openjdk-17-jre-headless,python3

# debian PACKAGE,…: the base layer. Images with the same packages share it.
debian() {
    base=debian-$(echo "$1" | sha256sum | cut -c1-12)
    if ! umoci ls --layout "$dir/layout" | grep -qx "$base"; then
        . /etc/os-release
        # Java's package creates links in man1.
        apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) $(COMPONENT)' 'Created-By: Packages' 'Origin: Debian' |
            mmdebstrap --quiet --variant=essential --include="procps,$1" \
                --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
                --dpkgopt='path-exclude=/usr/share/locale/*' --essential-hook='mkdir -p "$1/usr/share/man/man1"' \
                --customize-hook='rm -rf "$1"/etc/apt/sources.list*' "$VERSION_CODENAME" "$dir/base.tar" -
        tar --extract --file "$dir/base.tar" --to-stdout ./etc/passwd > "$dir/$base.passwd"
        tar --extract --file "$dir/base.tar" --to-stdout ./etc/group > "$dir/$base.group"
        umoci new --image "$dir/layout:new"
        umoci raw add-layer --image "$dir/layout:new" --tag "$base" "$dir/base.tar"
        rm "$dir/base.tar"
    fi
    umoci tag --image "$dir/layout:$base" "$name"
    mkdir -p "$root/etc"
    cp "$dir/$base.passwd" "$root/etc/passwd"
    cp "$dir/$base.group" "$root/etc/group"
}

# account NAME ID HOME: replaces Debian's account of that name with the official image's.
account() {
    sed -i "/^$1:/d; /^[^:]*:x:$2:/d" "$root/etc/passwd" "$root/etc/group"
    echo "$1:x:$2:$2::$3:/bin/sh" >> "$root/etc/passwd"
    echo "$1:x:$2:" >> "$root/etc/group"
    install -d -o "$2" -g "$2" "$root$3"
}

# maven DIR GROUP:ARTIFACT:VERSION…: these jars and their dependencies.
maven() {
    into=$root$1
    shift
    {
        echo '<project><modelVersion>4.0.0</modelVersion><groupId>test</groupId><artifactId>image</artifactId>'
        echo '<version>1</version><dependencies>'
        printf '%s\n' "$@" | sed -E 's|(.*):(.*):(.*)|<dependency><groupId>\1</groupId><artifactId>\2</artifactId><version>\3</version></dependency>|'
        echo '</dependencies></project>'
    } > "$dir/pom.xml"
    mvn --batch-mode --quiet --file "$dir/pom.xml" -Dmaven.repo.local="$dir/maven" \
        org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies \
        -DincludeScope=runtime -DoutputDirectory="$into"
}

# script PATH: an executable from standard input.
script() {
    mkdir -p "$(dirname "$root$1")"
    { echo '#!/bin/sh' && cat; } > "$root$1"
    chmod 755 "$root$1"
}

# finish FLAG…: adds $root as a layer. The flags are those of `umoci config`.
finish() {
    tar --create --file "$root.tar" --directory "$root" --numeric-owner --sort=name .
    umoci raw add-layer --image "$image" "$root.tar"
    umoci config --image "$image" --config.env "PATH=$path" "$@"
    rm -r "${root:?}" "$root.tar"
}

[ -d "$dir/layout" ] || umoci init --layout "$dir/layout"
rm -rf "${root:?}"
. "$here/$name.sh"
