#!/bin/sh
# debian.sh ARCHITECTURE DIRECTORY: creates a Debian 13 there, as `root.img`, `vmlinuz` and the directory `initramfs`.
set -eu
arch=$1
cd "$2"
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | head -n 1)
: "${mirror:?apt has no package lists of Debian: add a Debian source, and run apt-get update}"

foreign=--foreign
[ "$arch" != "$(dpkg --print-architecture)" ] || foreign=
debootstrap $foreign --arch="$arch" --variant=minbase \
    --include=systemd,systemd-sysv,udev,dbus,kmod,e2fsprogs,apparmor,nftables,ca-certificates,wget,socat trixie root "$mirror"
if [ -n "$foreign" ]; then
    # Emulating programs is much faster than emulating a machine. Installing the emulator would register it on the host.
    apt-get download -q -o APT::Sandbox::User=root qemu-user qemu-user-static
    for package in qemu-user*.deb; do dpkg-deb --extract "$package" emulator; done
    if [ "$arch" = arm64 ]; then cpu=aarch64 machine=b7 model=cortex-a72; else cpu=x86_64 machine=3e model=Westmere; fi
    # The second stage parses the whole index again for each pre-dependency.
    dpkg-scanpackages root/var/cache/apt/archives >Packages
    mv Packages root/var/lib/apt/lists/*_Packages
    unshare --user sleep infinity &
    until echo 0 0 65536 >/proc/$!/uid_map; do kill -0 $! && sleep 0.1 || exit; done 2>/dev/null
    echo 0 0 65536 >/proc/$!/gid_map
    mkdir emulator/formats
    nsenter --user --target $! unshare --mount --net --pid --fork sh -ec '
        mount -t binfmt_misc none emulator/formats || { echo "a foreign architecture needs Linux 6.7 on the host" >&2; exit 1; }
        printf %s "$0" >emulator/formats/register
        container=lxc QEMU_CPU=$1 chroot root /debootstrap/debootstrap --second-stage' \
        ":$cpu:M:18:\\x$machine\\x00::$PWD/emulator/usr/bin/qemu-$cpu-static:F" "$model"
    kill $!
    rm -r emulator
fi
rm root/var/cache/apt/archives/*.deb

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
