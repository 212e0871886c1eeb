#!/bin/sh
# What `cargo xtask test-dist` does on a clean Debian in a virtual machine. systemd starts it.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive
exec </dev/null >/dev/ttyS0 2>&1
stty -F /dev/ttyS0 raw -echo
cd /root || exit

TASKS=100
# Of them, those that begin outside the unit for tasks, as with the first release.
EARLY=10

die() {
    echo "FAILED: $*"
    systemctl --no-pager --lines=0 status 'proffer-*' | head -60
    journalctl --no-pager --lines=60 --unit='proffer-*'
    exit 1
}

# until_true SECONDS COMMAND…
until_true() {
    left=$1
    shift
    while ! "$@" >/dev/null 2>&1; do
        left=$((left - 1))
        [ "$left" -gt 0 ] || die "waited for: $*"
        sleep 1
    done
}

# Every file, user and group that a removed package may leave. What dpkg, apt, the journal and passwd keep for themselves is not.
state() {
    find / -xdev \( -path /proc -o -path /sys -o -path /dev -o -path /root -o -path /tmp -o -path /var/tmp -o -path /var/log \
        -o -path /var/lib/dpkg -o -path /var/lib/apt -o -path /var/cache \) -prune -o -print | grep -v -e '^/etc/[a-z]*-$' -e '^/etc/.pwd.lock$'
    find /run -name '*proffer*'
    cat /etc/passwd /etc/group
}

# Processes of ours, by their programs, and of tasks.
processes() {
    for process in /proc/[0-9]*; do
        case "$(readlink "$process/exe") $(tr '\0' ' ' <"$process/cmdline")" in
        */proffer* | *"sleep 8640"[01]*) echo "${process#/proc/}" ;;
        esac
    done 2>/dev/null
}

# The tasks' own processes, with the time at which each began.
tasks() {
    for process in /proc/[0-9]*; do
        [ "$(tr '\0' ' ' <"$process/cmdline")" = "sleep 86400 " ] && cut -d' ' -f1,22 "$process/stat"
    done 2>/dev/null | sort
}

pid() { systemctl show --property=MainPID --value "$1"; }
is_inactive() { [ "$(systemctl is-active "$1")" = inactive ]; }
reloaded() { journalctl --unit="$1" | grep -q 'settings read again'; }
run() { [ "$(timeout 300 proffer run --cpus 0.01 --mem 8MiB -- echo hello)" = hello ]; }
all_run() { [ "$(proffer task list --state RUNNING --quiet | wc -l)" = "$TASKS" ]; }
early_and_last() { [ "$(tasks | wc -l)" = $((EARLY + 5)) ]; }
only_early() { [ "$(tasks | wc -l)" = $EARLY ]; }
# start_tasks NAME NUMBER
start_tasks() {
    proffer run --detach --name "$1" --array "1-$2" --cpus 0.01 --mem 8MiB -- sleep 86400 >/dev/null
}

install() {
    state >before
    dpkg --install "$1" || die "dpkg"
    [ -z "$(processes)" ] || die "something was started without its configuration"
    for unit in proffer-master proffer-agent proffer-tasks proffer-services; do
        is_inactive $unit || die "$unit was started"
    done
    man="$(find /usr/share/man -name 'proffer*' | wc -l)"
    [ "$man" -gt 30 ] || die "$man man pages"
}

units() {
    systemd-analyze verify --man=no /usr/lib/systemd/system/proffer-*.service 2>&1 | tee verified
    ! grep -q proffer verified || die "systemd-analyze verify"
    systemd-analyze security --no-pager | grep -e UNIT -e proffer
}

start() {
    cp /usr/share/doc/proffer/examples/*.toml /etc/proffer/
    # As the first release: its agent knows no unit for its tasks.
    mkdir -p /run/systemd/system/proffer-agent.service.d
    printf '[Service]\nExecStart=\nExecStart=/usr/bin/proffer-agent --config /etc/proffer/agent.toml\n' \
        >/run/systemd/system/proffer-agent.service.d/early.conf
    systemctl daemon-reload
    systemctl start proffer-master proffer-agent || die "start"
    until_true 60 proffer status
    systemctl reload proffer-master proffer-agent || die "reload"
    until_true 20 reloaded proffer-master
    until_true 20 reloaded proffer-agent
}

task() {
    run || die "a task"
}

many() {
    start_tasks early $EARLY || die "tasks in groups of their own"
    rm -r /run/systemd/system/proffer-agent.service.d
    systemctl daemon-reload
    systemctl restart proffer-agent || die "restart"
    start_tasks late $((TASKS - EARLY)) || die "tasks below the unit"
    until_true 120 all_run
    tasks >running
    [ "$(wc -l <running)" = $TASKS ] || die "$(wc -l <running) processes"
    [ "$(find /sys/fs/cgroup/proffer -name cgroup.procs -exec cat {} + | wc -l)" -ge $EARLY ] || die "early groups"
    below=$(find /sys/fs/cgroup/proffer-tasks.service/proffer -name cgroup.procs -exec cat {} + | wc -l)
    [ "$below" -ge $((TASKS - EARLY)) ] || die "$below processes below the unit"
    weight=$(cat /sys/fs/cgroup/proffer-tasks.service/cpu.weight)
    [ "$weight" = $(($(nproc) * 400)) ] || die "the unit weighs $weight"
    # systemd does not delegate it.
    grep -q hugetlb /sys/fs/cgroup/proffer-tasks.service/proffer/cgroup.controllers || die "no huge pages"
}

upgrade() {
    master=$(pid proffer-master) agent=$(pid proffer-agent) keeper=$(pid proffer-tasks)
    sh second/install.sh second || die "install.sh"
    [ "$(pid proffer-master)" != "$master" ] || die "the master was not restarted"
    [ "$(pid proffer-agent)" != "$agent" ] || die "the agent was not restarted"
    [ "$(pid proffer-tasks)" = "$keeper" ] || die "the unit of the tasks was restarted"
    until_true 60 all_run
    tasks | cmp - running || die "tasks were restarted"
    run || die "a task after the upgrade"
    until_true 60 proffer admin finish-upgrade
    systemctl restart 'proffer-*'
    until_true 60 all_run
    tasks | cmp - running || die "restarting every unit restarted tasks"
}

hang() {
    for unit in proffer-master proffer-agent; do
        before=$(pid $unit)
        kill -STOP "$before"
        until_true 200 test ! -e "/proc/$before"
        until_true 100 systemctl --quiet is-active $unit
    done
    until_true 60 all_run
    tasks | cmp - running || die "tasks were restarted"
}

crash() {
    # Make the first restart fail. Real restarts of this unit have failed once with 219/CGROUP.
    before=$(pid proffer-agent)
    mkdir -p /run/systemd/system/proffer-tasks.service.d
    printf '[Service]\nExecStartPre=/bin/sh -c "! rm /root/fail-once"\n' >/run/systemd/system/proffer-tasks.service.d/fail.conf
    touch fail-once
    systemctl daemon-reload
    systemctl kill --kill-whom=main --signal=KILL proffer-tasks
    until_true 100 only_early
    until_true 100 test ! -e fail-once
    until_true 100 systemctl --quiet is-active proffer-tasks
    until_true 100 systemctl --quiet is-active proffer-agent
    [ "$(pid proffer-agent)" != "$before" ] || die "the agent was not restarted with the tasks unit"
    rm -r /run/systemd/system/proffer-tasks.service.d
    systemctl daemon-reload
    run || die "a task in the new unit"
    start_tasks last 5 || die "tasks in the new unit"
}

# The cluster that runs gets keys, and its agent joins by itself.
secure() {
    until_true 100 early_and_last
    tasks >running
    # A busy systemd must not use up the 60 s that `init` gives the master, which then misses the first request.
    mkdir busy
    cat >busy/systemctl <<END
#!/bin/sh
/usr/bin/systemctl "\$@" || exit
[ "\$1" = enable ] || exit 0
sleep 61
kill -STOP $(pid proffer-master)
(sleep 6 && kill -CONT $(pid proffer-master)) >/dev/null 2>&1 &
END
    chmod +x busy/systemctl
    PATH=/root/busy:$PATH proffer init >printed || die "init"
    grep -q pft_ printed || die "no token"
    PROFFER_TOKEN=$(grep -o 'pft_[a-z0-9_]*' printed | head -n 1)
    export PROFFER_TOKEN
    until_true 60 joined
    run || die "a task with a token"
    tasks | cmp - running || die "tasks were restarted"
    proffer auth require-tls --force || die "require-tls"
    systemctl restart proffer-master proffer-agent
    until_true 60 run
}

joined() {
    proffer auth status | grep -q '^agt_'
}

# It has run since the start, and has its account and its token since the cluster was secured.
services() {
    [ "$(stat -c %U "/proc/$(pid proffer-services)")" = proffer-services ] || die "the user of proffer-services"
    echo '{"id": "web", "cmd": "exec sleep 86401", "cpus": 0.01, "mem": 16}' >web.json
    until_true 60 proffer service list
    timeout 300 proffer service add web.json --wait || die "a service"
    # As after an upgrade from 0.2, which had no such unit: restarting the master starts it.
    systemctl stop proffer-services
    systemctl restart proffer-master
    until_true 60 proffer service show web
    timeout 300 proffer service scale web 2 || die "scale"
    until_true 120 two_instances
    proffer admin allow --privileged-roles ops || die "admin allow"
    until_true 60 proffer run --role ops --user root --cap-add NET_ADMIN --cpus 0.01 --mem 8MiB -- true
}

two_instances() { proffer service show web -o json | grep -q '"running": *2'; }

remove() {
    timeout 300 proffer volume create db/kept --size 1MiB || die "a volume"
    timeout 300 proffer run --cpus 0.01 --mem 8MiB -v data=volume:db/kept -- sh -c 'echo rows >data/table' || die "a write"
    dpkg --remove proffer || die "dpkg"
    [ -z "$(processes)" ] || die "processes are left: $(processes)"
    left=$(find /sys/fs/cgroup -name '*proffer*')
    [ -z "$left" ] || die "cgroups are left: $left"
    [ -e /etc/proffer/agent.toml ] && [ -d /var/lib/proffer/master/log ] || die "more than programs was removed"
}

purge() {
    dpkg --purge proffer >printed || die "dpkg"
    volumes=/var/lib/proffer/agent/volumes
    grep -q rows $volumes/kept.*/data/table || die "the volume was deleted"
    grep -q "volumes in $volumes" printed || die "the volumes were not reported: $(cat printed)"
    rm -r $volumes
    rmdir /var/lib/proffer/agent /var/lib/proffer || die "more than volumes was kept"
    state >after
    diff before after || die "something is left"
}

# The programs are in a user's home, and nothing else is installed.
cargo_install() {
    bin=/home/user/.cargo/bin
    dpkg --extract second/*.deb unpacked && mkdir -p ${bin%/*} && mv unpacked/usr/bin $bin || die "unpack"
    chown -R nobody /home/user && chmod 700 /home/user
    # The master's sandbox cannot write there.
    ! $bin/proffer init --listen 127.0.0.1:5050 --data-dir /home/data || die "init in a hidden directory"
    [ ! -e /etc/proffer/master.toml ] || die "a failed init left its settings"
    (umask 077 && $bin/proffer init --agent --listen 127.0.0.1:5050 >printed) || die "init"
    echo '{"id": "first", "cmd": "exec sleep 86400", "cpus": 0.01, "mem": 16}' >first.json
    timeout 300 proffer service add first.json --wait || die "a service"
    [ "$(stat -Lc '%U %a' "/proc/$(pid proffer-agent)/exe")" = "root 755" ] || die "a user owns the agent's program"
    # This machine has no kernel module for overlayfs.
    proffer doctor | tee printed
    grep -q '^ok *cgroups' printed && ! grep -v images printed | grep -q ^FAILED || die "doctor"
    until_true 60 has_tasks
    tasks >running
    agent=$(pid proffer-agent)
    $bin/proffer admin install || die "the upgrade"
    [ "$(pid proffer-agent)" != "$agent" ] || die "the agent was not restarted"
    dpkg --install second/*.deb || die "dpkg"
    ! $bin/proffer admin install || die "the package was overwritten"
    until_true 60 run
    tasks | cmp - running || die "tasks were restarted"
    proffer reset --force --yes && dpkg --purge proffer || die "the removal"
    left=$(find /usr /etc/systemd -name '*proffer*')
    [ -z "$left" ] || die "the package did not take over $left"
    rm -r /home/user unpacked
}

has_tasks() { [ -n "$(tasks)" ]; }

# Debian's RPM database has none of the dependencies.
rpm_package() {
    rpm --install --nodeps second/*.rpm || die "rpm"
    cp /usr/share/doc/proffer/examples/*.toml /etc/proffer/
    systemctl start proffer-master proffer-agent || die "start"
    start_tasks early $EARLY && until_true 60 only_early
    tasks >running
    agent=$(pid proffer-agent)
    rpm --upgrade --replacepkgs --nodeps second/*.rpm || die "rpm"
    [ "$(pid proffer-agent)" != "$agent" ] || die "the agent was not restarted"
    tasks | cmp - running || die "tasks were restarted"
    rpm --erase proffer || die "rpm"
    [ -z "$(processes)" ] || die "processes are left: $(processes)"
    rm -r /etc/proffer /var/lib/proffer /run/proffer
}

other_formats() {
    rpm_package
    tarball
}

tarball() {
    sh second/install.sh --format tarball second || die "install.sh"
    cp /usr/share/doc/proffer/examples/*.toml /etc/proffer/
    sh second/install.sh second 2>&1 | grep -q 'proffer-agent is configured but stopped' || die "no warning"
    systemctl start proffer-master proffer-agent || die "start"
    until_true 60 run
    until_true 60 proffer service list
    timeout 300 proffer service add web.json --wait || die "a service"
}

refused() { journalctl --unit="$1" | grep -q 'mount its disk'; }

disks() {
    proffer reset --force --yes || die "reset"
    mkdir -p /disk/master /disk/agent /srv/data/master /etc/systemd/system/proffer-master.service.d
    chown proffer: /disk/master /srv/data/master
    echo '/disk /srv/data none bind,nofail' >>/etc/fstab
    echo 'data-dir = "/srv/data/master"' >/etc/proffer/master.toml
    echo 'work-dir = "/srv/data/agent"' >/etc/proffer/agent.toml
    printf '[Service]\nReadWritePaths=/srv/data/master\n' >/etc/systemd/system/proffer-master.service.d/data.conf
    systemctl daemon-reload
    systemctl start proffer-master proffer-agent || die "start"
    [ -e /disk/master/identity ] && [ -e /disk/agent/identity ] || die "the disk was not mounted first"
    grep -q /srv/data/master /etc/proffer/master.used || die "the master has not recorded its directory"

    systemctl stop proffer-master proffer-agent
    mount -t tmpfs tmpfs /srv/data && mkdir -m 777 /srv/data/master
    systemctl start --no-block proffer-master proffer-agent
    until_true 60 refused proffer-master
    until_true 60 refused proffer-agent
    [ -z "$(find /srv/data -type f)" ] || die "a daemon has started afresh"
    until_true 60 umount /srv/data
    until_true 60 run
}

wrote() { [ -n "$(find /disk/agent/sandboxes -name "$1")" ]; }

# slow_task NAME: a task that SIGTERM would kill, and a service that needs longer to stop than the units' timeout.
slow_task() {
    for unit in agent tasks; do
        mkdir -p /run/systemd/system/proffer-$unit.service.d
        printf '[Service]\nTimeoutStopSec=20\n' >/run/systemd/system/proffer-$unit.service.d/short.conf
    done
    systemctl daemon-reload
    proffer run --detach --name "$1" --cpus 0.2 --mem 16MiB --stop-signal USR2 -- \
        sh -c "trap 'touch $1.signalled; exit 0' USR2; touch $1.up; sleep 86400 & wait" || die "a task"
    cat >slow.json <<END
{"id": "slow", "cpus": 0.2, "mem": 16, "taskKillGracePeriodSeconds": 300,
 "cmd": "trap 'sleep 25; touch $1.flushed; exit 0' TERM; touch $1.serving; sleep 86400 & wait"}
END
    until_true 60 proffer service add --force slow.json
    until_true 120 wrote "$1.up"
    until_true 120 wrote "$1.serving"
}

was_stopped() {
    wrote "$1.signalled" && wrote "$1.flushed" || die "the task did not get its signal and its time"
    proffer task show "$1" | grep -q host_rebooted || die "the reason: $(proffer task show "$1")"
}

agent_down() {
    slow_task alone
    systemctl stop proffer-agent
    systemctl kill --kill-whom=main proffer-tasks
    until_true 200 is_inactive proffer-tasks
    systemctl start proffer-agent || die "start"
    until_true 60 run
    was_stopped alone
}

# The witness stops after the network, and ends the trial.
begin_reboot() {
    slow_task last
    systemd-run --unit=witness --remain-after-exit -p Wants=network.target -p Before=network.target \
        -p 'ExecStop=/root/trial.sh witness' true || die "the witness"
    systemctl reboot
}

rebooted() {
    wrote last.signalled && wrote last.flushed || die "the task did not get its signal and its time"
    journalctl --sync
    journalctl --output=cat | sed -n '/Started witness/,$p' >shutdown
    grep -q 'stopping all tasks' shutdown || die "the agent took the shutdown for a restart"
    first=$(grep -E -m 1 'Stopped proffer-tasks|Stopping proffer-master|Unmounting srv-data|Stopped target network' shutdown)
    echo "$first" | grep -q proffer-tasks || die "before the tasks: $first"
}

# step INDEX COMMAND…
step() {
    index=$1
    shift
    echo "@@vm begin $index"
    start=$(date +%s%3N)
    # In a shell of its own, which it may end.
    ("$@")
    status=$?
    echo "@@vm end $index $status $(($(date +%s%3N) - start))"
    [ $status = 0 ] || finish
}

finish() {
    echo "@@vm done"
    stty -F /dev/ttyS0 -raw
    sync
    echo b >/proc/sysrq-trigger
    sleep 60
}

if [ "$1" = witness ]; then
    step 16 rebooted
    finish
fi

step 0 install /root/first/*.deb
step 1 units
step 2 start
step 3 task
step 4 many
step 5 upgrade
step 6 hang
step 7 crash
step 8 secure
step 9 services
step 10 remove
step 11 purge
step 12 cargo_install
step 13 other_formats
step 14 disks
step 15 agent_down
(begin_reboot) || finish
