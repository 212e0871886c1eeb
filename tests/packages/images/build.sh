#!/bin/sh
# build.sh NAME DIR [RECIPES]: builds the test image RECIPES/NAME.sh as DIR/layout:NAME, an OCI layout. Requires root.
#
# A test image has the programs, paths, user and variables of the official image's Dockerfile. It is built from Debian,
# conda-forge, Maven Central and PyPI.
# A recipe calls `debian` or `busybox` once, may add files below $root, and ends with `finish`.
set -eu
name=$1 dir=$2
here=$(cd "$(dirname "$0")" && pwd)
image=$dir/layout:$name
root=$dir/$name.root
path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# Debian's Java has a compiler, so it stands for a JDK.
JAVA=openjdk-17-jre-headless,python3
PROCPS='free kill pgrep pidwait pkill pmap ps pwdx top uptime vmstat w watch'

# bootstrap PACKAGE,… [FLAG…]: a Debian system as DIR/base.tar. The flags are those of mmdebstrap.
bootstrap() {
    packages=$1
    shift
    . /etc/os-release
    # Java's package creates links in man1.
    apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) $(COMPONENT)' 'Created-By: Packages' 'Origin: Debian' |
        mmdebstrap --quiet --variant=essential --include="procps,$packages" \
            --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
            --dpkgopt='path-exclude=/usr/share/locale/*' --essential-hook='mkdir -p "$1/usr/share/man/man1"' \
            --customize-hook='rm -rf "$1"/etc/apt/sources.list*' "$@" "$VERSION_CODENAME" "$dir/base.tar" -
}

# debian PACKAGE,…: the base layer. Images with the same packages share it.
debian() {
    [ -d "$dir/layout" ] || umoci init --layout "$dir/layout"
    base=debian-$(echo "$1" | sha256sum | cut -c1-12)
    if ! umoci ls --layout "$dir/layout" | grep -qx "$base"; then
        bootstrap "$1"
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

# account NAME ID[:GROUP_ID] HOME [DIR…]: replaces Debian's account of that name with the official image's, and gives it
# the directories. Many images do not create the home, so it exists only if it is among them.
account() {
    uid=${2%:*} gid=${2#*:}
    sed -i "/^$1:/d; /^[^:]*:x:$uid:/d" "$root/etc/passwd"
    echo "$1:x:$uid:$gid::$3:/bin/sh" >> "$root/etc/passwd"
    if [ "$gid" != 0 ]; then
        sed -i "/^$1:/d; /^[^:]*:x:$gid:/d" "$root/etc/group"
        echo "$1:x:$gid:" >> "$root/etc/group"
    fi
    shift 3
    for owned; do
        install -d -o "$uid" -g "$gid" "$root$owned"
    done
}

# english: the locale en_US.UTF-8.
english() {
    mkdir -p "$root/from" "$root/usr/lib/locale"
    (cd "$root/from" && apt-get -qq -o APT::Sandbox::User=root download locales && dpkg-deb --extract locales_*.deb .)
    I18NPATH=$root/from/usr/share/i18n localedef --prefix="$root" --inputfile=en_US --charmap=UTF-8 en_US.UTF-8
    rm -r "${root:?}/from"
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

# artifact DIR GROUP:ARTIFACT:VERSION[:TYPE:CLASSIFIER]: one file, without its dependencies.
artifact() {
    mvn --batch-mode --quiet -Dmaven.repo.local="$dir/maven" org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy \
        -Dartifact="$2" -DoutputDirectory="$root$1"
}

# conda DIR FLAG_OR_PACKAGE…: an environment from conda-forge, for versions that Debian lacks.
conda() {
    if ! command -v micromamba > /dev/null; then
        echo "the test image of $name needs micromamba: see https://mamba.readthedocs.io" >&2
        exit 1
    fi
    prefix=$1
    shift
    micromamba create --quiet --yes --no-rc --root-prefix "$dir/conda" --override-channels --channel conda-forge \
        --always-copy --prefix "$root$prefix" --relocate-prefix "$prefix" "$@"
}

# temurin jre|jdk VERSION: as /opt/java/openjdk, and first in PATH. It needs libstdc++6 in the base layer.
temurin() {
    jdk=$dir/jdk-$2/lib/jvm
    [ -d "$jdk" ] || { conda /from --no-deps "openjdk=$2" && mv "$root/from" "$dir/jdk-$2"; }
    mkdir -p "$root/opt/java"
    tools='jdk\.(compiler|javadoc|jdeps|jlink|jpackage|jshell|jartool|jcmd|jconsole|jdi|jstatd|editpad|hotspot\.agent|attach)'
    modules=$(ls "$jdk/jmods" | sed 's/\.jmod$//' | if [ "$1" = jre ]; then grep -vxE "$tools"; else cat; fi | paste -sd ,)
    "$jdk/bin/jlink" --add-modules "$modules" --no-man-pages --no-header-files --output "$root/opt/java/openjdk"
    path=/opt/java/openjdk/bin:$path
}

# busybox: BusyBox alone, as in images without a distribution.
busybox() {
    [ -d "$dir/layout" ] || umoci init --layout "$dir/layout"
    umoci new --image "$image"
    mkdir -p "$root/bin" "$root/etc" "$root/from"
    install -d -m 1777 "$root/tmp"
    (cd "$root/from" && apt-get -qq -o APT::Sandbox::User=root download busybox-static && dpkg-deb --extract ./*.deb .)
    find "$root/from" -path '*/bin/busybox' -exec cp {} "$root/bin" \;
    "$root/bin/busybox" --install "$root/bin"
    rm -r "${root:?}/from"
    echo 'root:x:0:0::/root:/bin/sh' > "$root/etc/passwd"
    echo 'root:x:0:' > "$root/etc/group"
}

# without PROGRAM…: hides programs of the base layer that the official image lacks.
without() {
    mkdir -p "$root/usr/bin"
    for program; do : > "$root/usr/bin/.wh.$program"; done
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

rm -rf "${root:?}"
. "${3:-$here}/$name.sh"
