# Image: prom/prometheus:v3.13.5
busybox
# Debian and conda-forge have only 2.x, so this builds the release's source from the Go module proxy.
conda /from go-nocgo=1.26
export GOPATH="$dir/go" GOCACHE="$dir/go/cache" GOFLAGS=-modcacherw GOWORK=off CGO_ENABLED=0
module=github.com/prometheus/prometheus@v0.313.5
"$root/from/bin/go" mod download "$module"
# To save time: no optimization, and only the service discovery that the package uses. The module lacks the built web pages.
"$root/from/bin/go" build -C "$GOPATH/pkg/mod/$module" -tags=remove_all_sd,enable_dns_sd -gcflags='all=-N -l' -ldflags='-s -w' \
    -o "$root/bin/" ./cmd/prometheus ./cmd/promtool
rm -r "${root:?}/from"
account nobody 65534 /home /prometheus
finish --config.user nobody --config.workingdir /prometheus --config.volume /prometheus
