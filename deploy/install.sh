#!/bin/sh
# Installs or upgrades proffer from the files of a release. Nothing runs before the last line, so a truncated copy does nothing.
set -eu

GLIBC_MIN=2.28
LINUX_MIN=5.12
# Exists during an installation. Neither files nor RPM's database show that it was interrupted before the daemons restarted.
UNFINISHED=/var/lib/proffer-install-unfinished

usage() {
    cat <<'END'
Usage: sh install.sh [OPTIONS] LOCATION

Installs or upgrades proffer. LOCATION is a directory or URL with the files of a release, including SHA256SUMS.

  --client         Install only the command line. This is the default on macOS
  --prefix DIR     Install only the command line, in DIR/bin [default: /usr/local for root, otherwise ~/.local]
  --format FORMAT  deb, rpm or tarball [default: as installed before, otherwise the system's own]
  --sha256 HASH    Require SHA256SUMS itself to have this checksum
  --downgrade      Allow an older version than the installed one
  --old-kernel     Allow a kernel that cannot isolate tasks, as for a master
END
}

say() { printf '%s\n' "$*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }

# fail CAUSE REMEDY
fail() {
    say "install.sh: $1"
    say "  $2"
    exit 1
}

misused() {
    say "install.sh: $1"
    usage >&2
    exit 2
}

# older A B compares the leading numbers of two versions.
older() {
    awk -v a="${1%%[!0-9.]*}" -v b="${2%%[!0-9.]*}" 'BEGIN {
        split(a, x, "."); split(b, y, ".")
        for (i = 1; i <= 3; i++) if (x[i] + 0 != y[i] + 0) exit x[i] + 0 > y[i] + 0
        exit 1
    }'
}

sha256() {
    if has sha256sum; then sha256sum; else shasum -a 256; fi <"$1" | cut -d' ' -f1
}

parse() {
    location='' client='' prefix='' format='' pinned='' downgrade='' old_kernel=''
    while [ $# -gt 0 ]; do
        word=$1
        shift
        case $word in --*=*) set -- "${word#*=}" "$@" && word=${word%%=*} ;; esac
        case $word in --prefix | --format | --sha256) [ -n "${1-}" ] || misused "$word needs a value" ;; esac
        case $word in
        -h | --help) usage && exit ;;
        --client) client=1 ;;
        --prefix) client=1 prefix=$1 && shift ;;
        --format) format=$1 && shift ;;
        --sha256) pinned=$(printf %s "$1" | tr A-F a-f) && shift ;;
        --downgrade) downgrade=1 ;;
        --old-kernel) old_kernel=1 ;;
        -*) misused "unknown option $word" ;;
        *)
            [ -z "$location" ] || misused "expected one location, but got $location and $word"
            location=${word#file://}
            ;;
        esac
    done
    [ -n "$location" ] || misused "the location of the release files is missing"
    case $format in '' | deb | rpm | tarball) ;; *) misused "unknown format $format" ;; esac
    [ -z "$client" ] || [ "${format:-tarball}" = tarball ] || misused "the client alone comes only from the tarball"
    # The shell leaves the tilde of `--prefix=~/x` alone.
    case $prefix in \~ | \~/*) prefix=$HOME${prefix#?} ;; esac
    case $location in
    */SHA256SUMS | */install.sh | */*.deb | */*.rpm | */*.tar.gz) location=${location%/*} ;;
    SHA256SUMS | *.deb | *.rpm | *.tar.gz) location=. ;;
    esac
    location=${location%/}
    shown=$(printf %s "$location" | sed 's,://[^/]*@,://,')
}

check_machine() {
    build="in a clone of proffer, 'cargo install --locked --path crates/cli' builds the command line"
    machine=$(uname -m)
    case $(uname -s) in
    Linux) system=linux ;;
    Darwin)
        system=macos client=1
        # Under Rosetta, uname reports x86_64.
        [ "$(sysctl -n hw.optional.arm64 2>/dev/null)" != 1 ] || machine=arm64
        [ "$machine" = arm64 ] || fail "the client for macOS needs Apple silicon" "$build"
        ;;
    *) fail "proffer does not run on $(uname -s)" "use Linux, or macOS for the client. On Windows, use WSL 2" ;;
    esac
    case $machine in
    x86_64 | amd64) arch=x86_64 deb_arch=amd64 ;;
    aarch64 | arm64) arch=aarch64 deb_arch=arm64 ;;
    *) fail "this machine's architecture is $machine" "proffer needs x86-64 or arm64" ;;
    esac
    [ $system = linux ] || return 0
    glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || fail "this system has no glibc, which the release files need" "$build"
    ! older "${glibc#* }" $GLIBC_MIN || fail "this system has $glibc, and the release files need $GLIBC_MIN" "$build"
    [ "$(getconf LONG_BIT)" = 64 ] || fail "this is a 32-bit system on a 64-bit kernel" "install the system's 64-bit edition"
}

# Sets $format, and $installed to the version that is there.
check_node() {
    [ "$(id -u)" = 0 ] || fail "installing a node needs root" "run this again with sudo, or with --client for the command line alone"
    before='' state=$(dpkg-query --show --showformat='${db:Status-Status}' proffer 2>/dev/null) || true
    case $state in
    '' | not-installed | config-files)
        if rpm --quiet --query proffer 2>/dev/null; then
            before=rpm
        elif [ -e /usr/bin/proffer-agent ] || [ -e /usr/bin/proffer-master ]; then
            before=tarball
        fi
        ;;
    *) before=deb ;;
    esac
    if [ -z "$before$old_kernel" ] && older "$(uname -r)" $LINUX_MIN; then
        fail "this machine runs Linux $(uname -r), and agents need $LINUX_MIN or later" \
            "upgrade the kernel, or pass --old-kernel for a master, or --client for the command line"
    fi
    format=${format:-$before}
    if [ -z "$format" ]; then
        if has apt-get && has dpkg; then format=deb; elif has dnf || has zypper; then format=rpm; else format=tarball; fi
    fi
    # A package can take over a tarball's files, but nothing may overwrite a package's.
    case $before in
    '' | tarball | "$format") ;;
    *) fail "proffer is installed as a $before package" "omit --format" ;;
    esac
    case $format in
    deb) has apt-get || fail "this system has no apt-get" "omit --format" ;;
    rpm) has rpm || fail "this system has no rpm" "omit --format" ;;
    esac
    installed=$(/usr/bin/proffer --version 2>/dev/null | cut -d' ' -f2)
}

# Even a local file is copied, so that it cannot change between its check and its use.
fetch() {
    case $location in
    http://* | https://*)
        if has curl; then
            curl --fail --silent --show-error --location --retry 3 --connect-timeout 20 --speed-time 60 \
                --output "$temp/$1" "$location/$1"
        elif has wget; then
            wget --quiet --tries=3 --timeout=60 --output-document="$temp/$1" "$location/$1"
        else
            fail "downloading needs curl or wget" "install one, or copy the release files to a directory"
        fi
        ;;
    *) cp -- "$location/$1" "$temp/$1" ;;
    esac || fail "cannot copy $shown/$1 to $temp" "check that the location has all files of a release. Nothing was changed"
    chmod 644 "$temp/$1"
}

# Sets $file and $version.
download() {
    fetch SHA256SUMS
    actual=$(sha256 "$temp/SHA256SUMS")
    [ "${pinned:-$actual}" = "$actual" ] ||
        fail "$shown/SHA256SUMS has the checksum $actual, not $pinned" "check the location and --sha256. Nothing was changed"
    number='[0-9][0-9A-Za-z.~+-]*'
    case $format in
    deb) pattern="proffer_($number)_$deb_arch\.deb" ;;
    rpm) pattern="proffer-($number)-1\.$arch\.rpm" ;;
    tarball) pattern="proffer-($number)-$arch-$system\.tar\.gz" ;;
    esac
    # shellcheck disable=SC2046 # The pattern admits neither spaces nor wildcards.
    set -- $(tr -d '\r' <"$temp/SHA256SUMS" | sed -En "s,^([0-9a-f]{64}) [ *](\./)?($pattern)\$,\1 \3 \4,p")
    listed=$(grep -o 'proffer[-_][0-9][0-9A-Za-z._~+-]*' "$temp/SHA256SUMS" | xargs)
    [ $# -gt 0 ] || fail "$shown has no $format for $system on $arch" "its SHA256SUMS lists: ${listed:-no release file}"
    [ $# = 3 ] || fail "$shown has more than one version" "keep each release in a directory of its own"
    checksum=$1 file=$temp/$2 version=$3
    fetch "$2"
    actual=$(sha256 "$file")
    [ "$actual" = "$checksum" ] || fail "$2 has the checksum $actual, but SHA256SUMS lists $checksum" \
        "the file is incomplete or was modified: get the release files again. Nothing was changed"
}

unpack() {
    mkdir "$temp/tree"
    tar -C "$temp/tree" --strip-components=1 -xzf "$file" ||
        fail "cannot unpack into $temp" "install tar and gzip, or set TMPDIR to a directory with room. Nothing was changed"
}

staged_name() { printf '%s/.%s.new' "${1%/*}" "${1##*/}"; }

# stage FROM TO copies a file next to its destination, so that a full disk fails before anything is replaced.
stage() {
    printf '%s\n' "$2" >>"$temp/staged"
    { mkdir -p -- "${2%/*}" && cp -f -- "$1" "$(staged_name "$2")"; } ||
        fail "cannot write to ${2%/*}" "free some space there, or make it writable. Nothing was changed"
}

# commit CLIENT renames the staged files, if the staged client runs. Running programs keep their old files.
commit() {
    "$(staged_name "$1")" --version >/dev/null ||
        fail "the programs in ${file##*/} do not run on this machine" "get the release files for $system on $arch. Nothing was changed"
    trap '' HUP INT TERM
    sync -f "${1%/*}" 2>/dev/null || sync
    while IFS= read -r path; do mv -f -- "$(staged_name "$path")" "$path"; done <"$temp/staged"
    rm "$temp/staged"
    trap interrupted HUP INT TERM
}

interrupted() { fail "interrupted" "run the same command again"; }

clean_up() {
    if [ -e "$temp/staged" ]; then
        while IFS= read -r path; do rm -f -- "$(staged_name "$path")" 2>/dev/null || true; done <"$temp/staged"
    fi
    rm -rf -- "$temp"
}

install_client() {
    if [ "$(id -u)" = 0 ]; then prefix=${prefix:-/usr/local}; else prefix=${prefix:-$HOME/.local}; fi
    program=${prefix%/}/bin/proffer
    [ ! -e "$program-agent" ] || fail "${program%/*} also has the daemons, whose version must match" "choose another --prefix"
    unpack
    stage "$temp/tree/usr/bin/proffer" "$program"
    commit "$program"
    say "installed proffer $version as $program"
}

apt_get() { DEBIAN_FRONTEND=noninteractive apt-get -q --yes -o DPkg::Lock::Timeout=600 "$@"; }

install_deb() {
    # After an interruption, apt refuses to work until this has run. It fails for a package that must be unpacked again.
    [ -z "$(ls /var/lib/dpkg/updates)" ] || DEBIAN_FRONTEND=noninteractive dpkg --force-confold --configure --pending || true
    # A new cloud machine has no package lists.
    [ "$state" = installed ] || has haproxy || apt_get update || true
    set -- install --no-remove --reinstall ${downgrade:+--allow-downgrades} "$file"
    if ! apt_get --download-only "$@" >/dev/null; then
        say "trying without the recommended packages"
        set -- --no-install-recommends "$@"
    fi
    apt_get "$@"
}

install_rpm() {
    if [ "$before" != rpm ] && has dnf; then
        dnf install --assumeyes --setopt='*.skip_if_unavailable=true' "$file"
    elif [ "$before" != rpm ] && has zypper; then
        zypper --non-interactive install --allow-unsigned-rpm "$file"
    else
        rpm --upgrade --replacepkgs ${downgrade:+--oldpackage} "$file"
    fi
}

install_tarball() {
    unpack
    (cd "$temp/tree" && find usr -type f) >"$temp/files"
    while IFS= read -r name; do stage "$temp/tree/$name" "/$name"; done <"$temp/files"
    commit /usr/bin/proffer
    /usr/lib/proffer/activate || fail "the files are installed, but cannot be activated" "correct the error above, and run this again"
}

# Whether this very build is installed and complete. Two builds can have one version.
is_current() {
    case $before/$format in
    deb/deb)
        [ "$state" = installed ] && [ "$(dpkg-deb --info "$file" md5sums)" = "$(dpkg-query --control-show proffer md5sums)" ] &&
            [ "$(dpkg-deb --field "$file" Version)" = "$(dpkg-query --show --showformat='${Version}' proffer)" ] &&
            ! dpkg --verify proffer | grep -qv ' /usr/share/'
        ;;
    rpm/rpm)
        [ "$(rpm --query --qf '%{SHA256HEADER}' proffer)" = "$(rpm --query --qf '%{SHA256HEADER}' --package "$file")" ] &&
            rpm --verify --nodeps proffer >/dev/null
        ;;
    tarball/tarball)
        { [ -d /etc/proffer ] || ! has systemd-sysusers; } &&
            ! LC_ALL=C tar -C / --strip-components=1 --compare -zf "$file" 2>&1 | grep -Eq '(Size|Contents) differ|No such file'
        ;;
    *) false ;;
    esac
}

install_node() {
    program=/usr/bin/proffer
    if [ -z "$downgrade" ] && older "$version" "${installed:-0}"; then
        fail "proffer $installed is installed, which is newer than $version" \
            "to roll back, pass --downgrade. After 'proffer admin finish-upgrade', an older master cannot open its data"
    fi
    if [ ! -e $UNFINISHED ] && is_current; then
        say "proffer $version is already installed; nothing was changed"
    else
        touch $UNFINISHED
        case $format in
        tarball) install_tarball ;;
        *) "install_$format" || fail "the package manager failed" "correct the error above, and run this again" ;;
        esac
        rm -f $UNFINISHED
        say "installed proffer $version"
    fi
    if [ ! -e /etc/proffer/master.toml ] && [ ! -e /etc/proffer/agent.toml ]; then
        say "next: 'proffer init --agent' starts a cluster, and 'proffer join' adds this machine to one"
    elif [ -d /run/systemd/system ]; then
        check_daemons
    else
        say "restart the daemons that still run another version"
    fi
}

# A package's scripts ignore a failed restart, but a rolling upgrade must stop at it.
check_daemons() {
    for daemon in master agent; do
        case $(systemctl is-active proffer-$daemon) in
        activating | failed) fail "proffer-$daemon is not running" "see 'journalctl -u proffer-$daemon'" ;;
        inactive)
            [ ! -e /etc/proffer/$daemon.toml ] ||
                say "warning: proffer-$daemon is configured but stopped: run 'systemctl enable --now proffer-$daemon'"
            ;;
        esac
    done
}

main() {
    parse "$@"
    umask 022
    # `su` keeps a user's PATH.
    PATH=$PATH:/usr/sbin:/sbin
    check_machine
    if [ -n "$client" ]; then format=tarball; else check_node; fi
    temp=$(mktemp -d)
    trap clean_up EXIT
    trap interrupted HUP INT TERM
    # apt reads packages as an unprivileged user.
    chmod 755 "$temp"
    download
    if [ -n "$client" ]; then install_client; else install_node; fi
    found=$(command -v proffer) || found=''
    # shellcheck disable=SC3013 # dash, bash and BusyBox have -ef.
    [ "$found" -ef "$program" ] || say "warning: 'proffer' is ${found:-not in PATH}: put ${program%/*} first in PATH"
}

{ main "$@" </dev/null; }
