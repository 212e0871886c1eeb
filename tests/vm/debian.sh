#!/bin/sh
# debian.sh ARCHITECTURE DIRECTORY: creates a Debian 13 there, as `root.img`, `vmlinuz` and the directory `initramfs`.
# No program of a foreign architecture runs here: its disk still has /debootstrap, whose second stage must run in the machine.
set -eu
arch=$1
cd "$2"
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | head -n 1)
: "${mirror:?apt has no package lists of Debian: add a Debian source, and run apt-get update}"

foreign=--foreign
[ "$arch" != "$(dpkg --print-architecture)" ] || foreign=
debootstrap $foreign --arch="$arch" --variant=minbase \
    --include=systemd,systemd-sysv,udev,dbus,kmod,e2fsprogs,apparmor,nftables,ca-certificates,wget,socat trixie root "$mirror"
[ -n "$foreign" ] || rm root/var/cache/apt/archives/*.deb

mkdir -p apt/lists/partial apt/archives/partial
: >apt/status
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >apt/sources.list
apt() {
    "$@" -q -o Dir::State="$PWD/apt" -o Dir::State::status="$PWD/apt/status" -o Dir::Cache="$PWD/apt" \
        -o Dir::Etc::SourceList="$PWD/apt/sources.list" -o Dir::Etc::SourceParts=- -o Acquire::Languages=none \
        -o APT::Architecture="$arch" -o APT::Architectures="$arch" -o APT::Sandbox::User=root
}
apt apt-get update

# The machines reach no mirror, so they carry one with what the package recommends.
apt apt-get install --yes --download-only --no-install-recommends haproxy
mkdir -p root/srv/mirror
mv apt/archives/*.deb root/srv/mirror
(cd root/srv/mirror && dpkg-scanpackages . >Packages)

# The kernel is only unpacked: under emulation, Debian's initramfs takes minutes to build, and slows down every boot.
kernel=$(apt apt-cache depends "linux-image-cloud-$arch" | sed -n 's/.*Depends: linux-image-//p')
apt apt-get download "linux-image-$kernel" busybox-static
dpkg-deb --extract linux-image-*.deb root
dpkg-deb --extract busybox-static_*.deb apt/busybox
depmod --basedir root "$kernel"
cp "root/boot/vmlinuz-$kernel" vmlinuz
mkdir -p initramfs/modules initramfs/root initramfs/dev
cp apt/busybox/usr/bin/busybox initramfs
modprobe --dirname root --set-version "$kernel" --show-depends --all virtio_pci virtio_blk crc32c_generic ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print 100 + NR, $2 }' |
    while read -r order module; do xz -dc "$module" >"initramfs/modules/$order.ko"; done

mke2fs -q -t ext4 -d root root.img 2G
rm -r --one-file-system root apt ./*.deb
