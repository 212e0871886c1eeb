#!/bin/sh
# The cases of tests.rs. The current directory has the releases 0.9.0 and 0.10.0.
set -eu

# Runs a case on a disposable overlay of this machine, whose package databases have only proffer's dependencies.
isolated() {
    mkdir m && mount -t tmpfs tmpfs m && mkdir m/upper m/work m/root
    mount -t overlay -o lowerdir=/,upperdir=m/upper,workdir=m/work overlay m/root
    for dir in run tmp mnt etc/apt var/lib var/cache; do mount -t tmpfs tmpfs m/root/$dir; done
    mount --rbind /dev m/root/dev
    mount -t proc proc m/root/proc
    rm -rf m/root/usr/bin/proffer* m/root/usr/lib/proffer m/root/etc/proffer
    mkdir -p m/root/var/lib/dpkg/updates m/root/var/lib/dpkg/info m/root/var/lib/apt m/root/var/cache/apt m/root/mnt/bin
    for name in libc6 ca-certificates init-system-helpers passwd systemd; do
        printf 'Package: %s\nStatus: install ok installed\nVersion: 9\nArchitecture: all\nMaintainer: -\nDescription: -\n\n' $name
        touch m/root/var/lib/dpkg/info/$name.list
    done >m/root/var/lib/dpkg/status
    cp -r 0.* tests.sh m/root/mnt
    chmod -R a+rX m/root/mnt
    busybox ip link set lo up
    chroot m/root env -C /mnt HOME=/mnt PATH="/mnt/bin:$PATH" sh -x tests.sh "$1"
}

# expect STATUS TEXT ARGUMENTS…
expect() {
    wanted=$1 text=$2 status=0
    shift 2
    ${as-} sh 0.10.0/install.sh "$@" >said 2>&1 || status=$?
    cat said
    [ $status = "$wanted" ] && { [ -z "$text" ] || grep -q -e "$text" said; }
}

fake() { printf '#!/bin/sh\n%s\n' "$2" >"$1" && chmod +x "$1"; }
machine() { fake bin/uname "case \$1 in -s) echo $1 ;; -m) echo $2 ;; -r) echo $3 ;; esac"; }
has_version() { [ "$(proffer) $(proffer-agent)" = "proffer $1 proffer-agent $1" ]; }
is_clean() { [ -z "$(find /tmp /usr/bin /usr/lib/systemd -name 'tmp.*' -o -name '.proffer*')" ]; }
UNPRIVILEGED='setpriv --reuid 65534 --regid 65534 --clear-groups'

refusals() {
    arch=$(uname -m)
    expect 2 'is missing'
    expect 2 'unknown format' --format=zip 0.9.0
    expect 1 'cannot copy nowhere/SHA256SUMS' nowhere
    expect 1 'not 00' --sha256 00 0.9.0
    (as=$UNPRIVILEGED && expect 1 sudo 0.9.0)
    cp -r 0.9.0 bad
    truncate -s -1 bad/proffer*
    for format in deb rpm tarball; do expect 1 'but SHA256SUMS lists' --format $format bad; done
    cat 0.10.0/SHA256SUMS >>bad/SHA256SUMS
    expect 1 'more than one version' bad
    grep macos 0.9.0/SHA256SUMS >bad/SHA256SUMS
    expect 1 "no deb for linux on $arch" bad
    sed '$s/ <.*//' 0.9.0/install.sh | sh -s 0.9.0 || true

    mkdir -p foreign/top/usr/bin
    printf '\177ELF\0\n' >foreign/top/usr/bin/proffer
    (cd foreign && chmod -R +x top && tar -czf "proffer-1-$arch-linux.tar.gz" top && sha256sum ./*.gz >SHA256SUMS)
    expect 1 'do not run on this machine' --format tarball foreign

    machine Linux armv7l 6.1.0
    expect 1 armv7l 0.9.0
    machine Linux "$arch" 5.4.0-200-generic
    expect 1 'agents need 5.12' 0.9.0
    fake bin/getconf 'echo glibc 2.17'
    expect 1 'has glibc 2.17' 0.9.0
    fake bin/getconf 'exit 1'
    expect 1 'no glibc' 0.9.0
    is_clean
    [ ! -e /usr/bin/proffer ]
    rm bin/getconf
    expect 0 installed --old-kernel --format tarball 0.9.0
}

client() {
    sed -i 's/$/\r/' 0.9.0/SHA256SUMS
    busybox httpd -p 127.0.0.1:80
    (as=$UNPRIVILEGED && expect 0 'not in PATH' --client http://127.0.0.1/0.9.0/)
    [ "$(.local/bin/proffer) $(ls -A .local/bin)" = 'proffer 0.9.0 proffer' ]
    machine Darwin arm64 24.0.0
    rm 0.10.0/*linux*
    expect 0 installed '--prefix=~/my tools' --sha256 "$(sha256sum <0.10.0/SHA256SUMS | cut -c-64)" 0.10.0/*macos*
    [ "$(my\ tools/bin/proffer)" = 'proffer 0.10.0' ]
}

# Starts from 0.9.0, in any format.
upgrades() {
    has_version 0.9.0
    id proffer
    [ -L /etc/systemd/system/multi-user.target.wants/proffer-agent.service ]
    expect 0 'already installed' 0.9.0
    rm /usr/bin/proffer-agent
    expect 0 'installed proffer' 0.9.0
    has_version 0.9.0
    expect 0 'installed proffer' 0.10.0
    expect 1 --downgrade 0.9.0
    expect 1 'also has the daemons' --prefix /usr 0.9.0
    has_version 0.10.0
    expect 0 'installed proffer' --downgrade 0.9.0
    has_version 0.9.0
}

# Kills the whole installation when its files are in place, but not its users.
interrupt() {
    mv /usr/bin/systemd-sysusers saved
    fake /usr/bin/systemd-sysusers 'kill -KILL 0'
    echo 'Dpkg::Use-Pty "false";' >/etc/apt/apt.conf
    (as=setsid && expect 137 '' "$@")
    mv saved /usr/bin/systemd-sysusers
    rm -r /tmp/*
}

tarball() {
    interrupt --format tarball 0.9.0
    expect 0 'installed proffer' 0.9.0
    upgrades
    mount -t tmpfs -o size=4k tmpfs /usr/share/doc/proffer
    expect 1 'free some space' 0.10.0
    has_version 0.9.0
    is_clean
}

deb() {
    interrupt 0.9.0
    expect 0 'installed proffer' 0.9.0
    upgrades
    expect 1 'installed as a deb' --format tarball 0.10.0
    dpkg --purge proffer
    [ ! -e /usr/lib/proffer ]
}

rpm_package() {
    expect 1 'glibc >= 2.28 is needed' --format rpm 0.9.0
    fake bin/rpm 'case $1 in --upgrade) set -- "$@" --nodeps ;; esac; exec /usr/bin/rpm "$@"'
    interrupt --format rpm 0.9.0
    expect 0 'installed proffer' --format rpm 0.9.0
    upgrades
    touch /var/lib/proffer/agent/data
    rpm --erase proffer
    [ -e /var/lib/proffer/agent/data ]
    [ -z "$(find /usr/bin /usr/lib/systemd /etc/systemd -name 'proffer*')" ]
}

"$@"
