#!/busybox sh
# The initramfs: mounts the root disk, adds the machine's own files at its first boot, and starts systemd.
set -e
/busybox mkdir /bin
/busybox --install -s /bin
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done
until [ -e /dev/vda ]; do sleep 0.1; done
mount -t ext4 /dev/vda /root
if [ ! -e /root/etc/systemd/system/test-shell.service ]; then
    cp -a /files/. /root
    : >/root/etc/machine-id
    chroot /root /usr/bin/systemctl --root=/ enable systemd-networkd nftables test-shell test-registry
    # Nothing needs these, and emulating them takes time.
    chroot /root /usr/bin/systemctl --root=/ mask getty.target timers.target e2scrub_reap ldconfig systemd-hwdb-update \
        modprobe@.service sys-kernel-debug.mount sys-kernel-tracing.mount sys-kernel-config.mount dev-mqueue.mount \
        sys-fs-fuse-connections.mount dev-hugepages.mount systemd-journal-catalog-update systemd-network-generator \
        systemd-udev-load-credentials systemd-modules-load systemd-binfmt systemd-pstore systemd-random-seed
    find /root/usr/lib/systemd/system-generators -type f ! -name systemd-fstab-generator | xargs rm
    # Nor a hundred profiles that enforce nothing, for programs that are not installed.
    grep -Els 'flags=.*(unconfined|complain)' /root/etc/apparmor.d/* | grep -v unix-chkpwd | xargs rm
    sync
fi
exec switch_root /root /sbin/init
