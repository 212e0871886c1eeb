#!/bin/sh
# Stands in for systemd on a test machine: runs the daemons with the users and arguments of their units.
verb= now= units=
for word; do
    case $word in
        --now) now=1 ;;
        -*) ;;
        *) if [ -z "$verb" ]; then verb=$word; else units="$units ${word%.service}"; fi ;;
    esac
done

pid() { cat "/run/$1.pid" 2>/dev/null; }
active() { [ -n "$(pid "$1")" ] && [ -e "/proc/$(pid "$1")/exe" ]; }

start() {
    kind=${1#proffer-}
    if active "$1" || [ ! -e "/etc/proffer/$kind.toml" ]; then return 0; fi
    if [ "$kind" = master ]; then user=proffer port=5050; else user=root port=5051; fi
    mkdir -p /var/log/proffer
    if [ "$kind" = master ]; then rm -f /var/lib/proffer/master-services/masters.env; fi
    (cd / && exec env -i PATH="$PATH" setsid setpriv --reuid=$user --regid=$user --clear-groups \
        "$1" --config "/etc/proffer/$kind.toml") </dev/null >>"/var/log/proffer/$kind.log" 2>&1 &
    echo $! >"/run/$1.pid"
    # Type=notify: the start is complete when the port is open.
    until [ -n "$(ss -Hltn "sport = :$port")" ]; do
        active "$1" || { echo "Job for $1.service failed" >&2; return 1; }
        sleep 0.05
    done
    if [ "$kind" = master ]; then start_services; fi
}

# The master's unit wants it. The master has written masters.env when it answers.
start_services() {
    dir=/var/lib/proffer/master-services
    if active proffer-services; then return 0; fi
    until [ -s $dir/masters.env ] || ! active proffer-master; do sleep 0.05; done
    (cd / && exec env -i PATH="$PATH" "$(cat $dir/masters.env)" setsid setpriv --reuid=proffer-services \
        --regid=proffer-services --clear-groups proffer-services --token-file $dir/token) \
        </dev/null >>/var/log/proffer/services.log 2>&1 &
    echo $! >/run/proffer-services.pid
}

stop() {
    if [ "$1" = proffer-master ]; then stop proffer-services "$2"; fi
    if active "$1"; then kill "-${2:-TERM}" "$(pid "$1")"; fi
    while active "$1"; do sleep 0.05; done
    rm -f "/run/$1.pid"
}

case $verb in
    is-system-running) if [ -e /run/stopping ]; then echo stopping; else echo running; fi ;;
    poweroff)
        touch /run/stopping
        stop proffer-agent
        proffer-agent --shut-down >>/var/log/proffer/agent.log 2>&1
        stop proffer-master
        ;;
esac

for unit in $units; do
    case $verb in
        start) start "$unit" ;;
        stop) stop "$unit" ;;
        kill) stop "$unit" KILL ;;
        restart) stop "$unit" && start "$unit" ;;
        enable) [ -z "$now" ] || start "$unit" ;;
        disable) [ -z "$now" ] || stop "$unit" ;;
        is-active) if active "$unit"; then echo active; else echo inactive; false; fi ;;
        cat) ;;
        *) echo "systemctl $verb is not modeled" >&2; false ;;
    esac || exit
done
