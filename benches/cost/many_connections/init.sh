#!/bin/busybox sh
# The guest's first process. The kernel's command line sets CONNECTIONS and KILL_OLD_PROCESS.
# check.py reads the lines that start with MEMORY or PASSED from the console.
set -eu

first_port=9001
second_port=9002
new_connections=100

main() {
    prepare_guest
    traffic backend $first_port $second_port
    start_client
    start_node
    report_memory 'No connections'

    client open "$CONNECTIONS" $first_port
    client verify
    report_memory 'Connections open'

    # Only new connections may reach the new backends.
    write_configuration $second_port
    tidegate reload
    client verify
    report_memory 'After the reload'
    client open $new_connections $second_port

    cp /bin/tidegate /bin/tidegate.new
    mv /bin/tidegate.new /bin/tidegate
    tidegate upgrade --timeout 90s
    new_process=$(pidof tidegate | tr " " "\n" | grep -vx "$node")
    [ "$KILL_OLD_PROCESS" = 0 ] || kill -KILL "$node"
    client open $new_connections $second_port
    client verify
    report_memory 'After the upgrade' $new_process
    echo PASSED
}

prepare_guest() {
    /bin/busybox --install -s /bin
    export PATH=/bin
    mkdir -p /proc /sys /dev /tmp /etc
    mount -t proc proc /proc
    mount -t sysfs sysfs /sys
    mount -t devtmpfs devtmpfs /dev
    ip link set lo up
    ulimit -n 1048576
    sysctl -q -w fs.file-max=4194304
    echo "Linux $(uname -r), $(tidegate --version)"
}

start_client() {
    mkfifo /tmp/commands /tmp/replies
    traffic client 8080 </tmp/commands >/tmp/replies &
    exec 3>/tmp/commands 4</tmp/replies
}

# Sends a command to the client, and fails if the client exits.
client() {
    echo "client: $*"
    echo "$*" >&3
    read -r _ <&4
}

start_node() {
    write_configuration $first_port
    tidegate run /etc/lb.yaml 3>&- 4<&- &
    node=$!
    until tidegate health >/dev/null 2>&1; do
        kill -0 "$node"
        sleep 1
    done
}

# Takes the backends' port. The emulated CPU is too slow for the default timeouts, and for a keepalive probe per minute
# on every socket.
write_configuration() {
    cat >/etc/lb.yaml.new <<END
admin: { listen: "127.0.0.1:9900" }
upgrade_timeout: 24h
tcp: { keepalive: { idle: 2h } }
rules:
  - name: echo
    listen: "0.0.0.0:8080"
    backends: [$(for host in $(seq 16); do printf '"127.0.1.%s:%s", ' "$host" "$1"; done)]
    health_check: { type: none }
    connect_timeout: 15m
    idle_timeout: 24h
END
    mv /etc/lb.yaml.new /etc/lb.yaml
}

# Takes the name of the step, and optionally the ID of a second process of the node.
report_memory() {
    # Cached directory entries and inodes would count as slab memory.
    echo 2 >/proc/sys/vm/drop_caches
    awk -v step="$1" '
        /^VmRSS:/ { rss += $2 }
        /^RssAnon:/ { anonymous += $2 }
        /^Slab:/ { slab = $2 }
        /^TCP:/ { sockets = $3; buffers = $11 * 4 }
        END { print "MEMORY", rss, anonymous, slab, buffers, sockets, step }
    ' "/proc/$node/status" ${2:+"/proc/$2/status"} /proc/meminfo /proc/net/sockstat
}

# The exit of this process would cause a kernel panic, whose trace hides the failure.
trap 'poweroff -f' EXIT
main
