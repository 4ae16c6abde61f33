#!/bin/bash
# Simulates systemctl: runs the unit's commands with its user and capabilities.
set -eu
shopt -s nullglob
unit=/etc/systemd/system/tidegate.service

# Prints the values of a setting as of the last daemon-reload.
setting() { sed -n "s/^$1=//p" /run/unit | xargs; }

exec_setting() {
    local capabilities
    capabilities=-all,$(setting AmbientCapabilities | sed 's/CAP_/+/g; s/ /,/g')
    STATE_DIRECTORY=/var/lib/$(setting StateDirectory)
    export STATE_DIRECTORY
    # shellcheck disable=SC2046
    exec setpriv --reuid "$(setting User)" --regid "$(setting Group)" --clear-groups --no-new-privs \
        --inh-caps "${capabilities,,}" --ambient-caps "${capabilities,,}" $(setting "$1")
}

# The node holds a lock on its PID file until it exits.
kill_node() {
    flock --nonblock /run/pid true || kill -KILL "$(cat /run/pid)"
    flock /run/pid true
}

case $1 in
daemon-reload) cat $unit $unit.d/*.conf >/run/unit ;;
enable) touch /run/enabled ;;
disable) rm -f /run/enabled ;;
is-enabled) test -e /run/enabled ;;
is-active) if flock --nonblock /run/pid true; then exit 3; fi ;;
reload) exec_setting ExecReload ;;
kill | stop) kill_node ;;
restart)
    kill_node
    exec 9>/run/pid
    flock 9
    exec_setting ExecStart </dev/null >>/run/journal 2>&1 &
    echo $! >&9
    # The unit has Type=notify, so systemctl returns only once the node listens, here on port 9900.
    while kill -0 $! 2>/dev/null && ! grep -q ':26AC 0*:0000 0A' /proc/net/tcp; do sleep 0.05; done
    ;;
*) echo "systemctl $1 is not simulated" >&2; exit 1 ;;
esac
