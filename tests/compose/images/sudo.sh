bootstrap busybox-static,iputils-ping,libcap2-bin,sudo
mkdir -p "$root/etc/sudoers.d"
echo 'nobody ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/nobody"
chmod 440 "$root/etc/sudoers.d/nobody"
