#!/bin/sh
# The entrypoint of the test images. Each argument is a function with its arguments, and prints facts as `@NAME=VALUE`.

say() { echo "@$1=$(shift; "$@" 2>&1 | paste -sd ' ')"; }
can() { if (shift; "$@") >/dev/null 2>&1; then echo "@$1=yes"; else echo "@$1=no"; fi; }
status() { awk "/^$1:/ { print \$2 }" /proc/$$/status; }
# Services start in any order.
retry() { for _ in $(seq 20); do "$@" 2>/dev/null && return; sleep 1; done; false; }

ids() { say uid id -u; say gid id -g; say groups sh -c 'id -G | tr " " "\n" | sort -nu'; say home echo "$HOME"; }
capabilities() { for set in CapEff CapPrm CapBnd CapInh CapAmb NoNewPrivs Seccomp; do say $set status $set; done; }
variable() { say "variable.$1" printenv "$1"; }
variables() { env | cut -d= -f1 | sed 's/^MARATHON_.*/MARATHON/; s/^MESOS_.*/MESOS/; s/^PROFFER_.*/PROFFER/' | sort -u | sed 's/.*/@has.&=yes/'; }
limit() { say "limit.$1" sh -c "ulimit -S -$1; ulimit -H -$1"; }
# Without 32 and 33, which glibc's posix_spawn leaves ignored: Docker inherits that from whatever has started the test.
ignored() { printf '%016x\n' $((0x$(status SigIgn) & ~0x180000000)); }
process() { say cwd pwd; say umask umask; can is-pid-1 test $$ = 1; say ignored-signals ignored; }
arguments() { say arguments echo "$ARGUMENTS"; }
host() { say hostname hostname; say domain cat /proc/sys/kernel/domainname; say hostname-file cat /etc/hostname; }
own_name() { can HOSTNAME test "$HOSTNAME" = "$(hostname)"; can resolves-itself hostname -i; can etc-hostname grep -qx "$(hostname)" /etc/hostname; }
streams() { can terminal test -t 0; can stdin-stays-open sh -c 'timeout 2 cat; test $? != 0'; }
file() { say "mode:$1" stat -Lc '%a %F' "$1"; say "owner:$1" stat -Lc %u:%g "$1"; }
content() { say "content:$1" cat "$1"; }
list() { say "list:$1" ls -A "$1"; }
each() { for name in $(ls -A "$1"); do echo "@exists:$1/$name=yes"; done; }
writes() { can "writes:$1" sh -c ": >>'$1'"; }
executes() { can "executes:$1" sh -c "cp /bin/busybox '$1/true' && '$1/true'"; }
size() { say "size:$1" sh -c "df -k '$1' | awk 'END { print \$2 }'"; }
reads() { can "reads:$1" sh -c "head -c 1 '$1' | wc -c | grep -qx 1"; }
sysctl() { say "sysctl:$1" cat "/proc/sys/$1"; }
cgroup() { say "cgroup:$1" sh -c "cat /sys/fs/cgroup/$2 2>/dev/null || cat /sys/fs/cgroup/$3"; }
cpus() { say cpus status Cpus_allowed_list; }
in_file() { can "$1:$2" grep -q -- "$2" "$1"; }
links() { say links sh -c 'ls /sys/class/net | grep -x -e lo -e "eth.*"'; }
address() { can "address:$1" sh -c "ip -o address | grep -q ' $1/'"; }
serve() { mkdir -p /dev/shm/www && echo "$2" >/dev/shm/www/index.html && can "listens:$1" httpd -p "$1" -h /dev/shm/www; }
reach() { say "reach:$1" retry timeout 2 wget -qO- "http://$1/"; }
sees_others() { su app -c 'exec sleep 20' & sleep 2; can sees-other-users pidof sleep; can signals-other-users killall sleep; }
chowns() { can chown sh -c ': >/tmp/own && chown 999:999 /tmp/own'; }
nodes() { can mknod mknod /tmp/null c 1 3; }
mounts() { can mount mount -t tmpfs none /mnt; can sethostname hostname other; can unshare unshare -r true; }
syslog() { syslogd -O /tmp/messages; sleep 2; logger hello; can syslog retry grep -q hello /tmp/messages; }
pings() { can ping "$@" -c 1 -W 2 127.0.0.1; }
sudoes() { say sudo sudo -n id -u; }
becomes_root() { say su sh -c '/setuid/busybox su root -c "id -u" 2>/dev/null'; }

# For histories: tells each start from the next, and exits when it is told to.
life() {
    trap 'exit 0' TERM USR1
    trap 'exit 3' USR2
    trap 'exit 137' HUP
    cat /proc/sys/kernel/random/uuid >/dev/shm/start
    while :; do sleep 600 & wait; done
}

ARGUMENTS=$*
for step; do $step; done
for signal in HUP INT QUIT USR1 TERM; do trap "echo @stop-signal=$signal; exit 0" $signal; done
echo @done=yes
while :; do sleep 600 & wait; done
