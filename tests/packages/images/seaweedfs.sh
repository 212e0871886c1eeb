# Image: chrislusf/seaweedfs:4.18
busybox
conda /from --no-deps seaweedfs=4.18
install -D "$root/from/bin/weed" "$root/usr/bin/weed"
# This build needs no library, but names a loader.
loader=$(echo /lib*/ld-linux*.so.* | cut -d " " -f 1)
install -D "$loader" "$root$loader"
rm -r "${root:?}/from"
account seaweed 1000 /home/seaweed /data /etc/seaweedfs
printf '[leveldb2]\nenabled = true\ndir = "/data/filerldb2"\n' > "$root/etc/seaweedfs/filer.toml"
finish --config.workingdir /data
