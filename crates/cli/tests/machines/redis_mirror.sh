# Serves the image redis:7.2 on 127.0.0.1:5000. It is made of the host's Redis and BusyBox, which takes no download.
mkdir -p root/bin root/etc root/data mirror/v2/library/redis/blobs mirror/v2/library/redis/manifests
repository=mirror/v2/library/redis
# Debian's redis-check-rdb is the server under another name.
cp "$(command -v redis-check-rdb)" root/bin/redis-server
cp "$(command -v redis-cli)" "$(command -v busybox)" root/bin
ldd root/bin/* 2>/dev/null | grep -oE '\s/\S+' | sort -u | xargs cp --dereference --parents -t root
# The cache locates libraries outside the default directories, such as those of a newer compiler.
cp --parents /etc/ld.so.cache root
for program in sh awk df rm; do ln -s busybox root/bin/$program; done
echo redis:x:999:999::/data:/bin/sh >root/etc/passwd
tar -C root -cf layer .

digest() { echo "sha256:$(sha256sum "$1" | cut -d' ' -f1)"; }
# blob FILE TYPE: stores the file, and prints its descriptor.
blob() {
    ln "$1" "$repository/blobs/$(digest "$1")"
    printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' "$2" "$(digest "$1")" "$(wc -c <"$1")"
}
printf '{"os":"linux","architecture":"%s","rootfs":{"type":"layers","diff_ids":["%s"]}}' \
    "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')" "$(digest layer)" >config
printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":%s,"layers":[%s]}' \
    "$(blob config config.v1+json)" "$(blob layer layer.v1.tar)" >manifest
ln manifest $repository/manifests/7.2
ln manifest "$repository/manifests/$(digest manifest)"
busybox httpd -p "127.0.0.1:5000" -h mirror
