"""The checks that run in the guest, as root. The argument is `first` or `second`, for the boot."""

import json
import socket
import sys
import traceback
from pathlib import Path

import network
from network import (
    BACKEND,
    BACKEND_PORT,
    CLIENT,
    GATEWAY,
    INNER_BACKEND,
    NODE,
    STANDBY,
    attempt,
    connect,
    exchange,
    is_served,
    shell,
    v4,
    v6,
    wait_until,
)

CONFIG = Path("/etc/tidegate/lb.yaml")
STANDBY_CONFIG = Path("/etc/tidegate/standby.yaml")
DROP_INS = "/etc/systemd/system/tidegate.service.d"
DOCTOR_CHECKS = ("kernel_forwarding", "kernel_firewall", "connection_tracking")
FLOATING_IP = v4(100)
PORT, PRESERVING_PORT, RETRYING_PORT = 5000, 5001, 5002
BACKEND_V4 = f"{v4(BACKEND)}:{BACKEND_PORT}"

RULES = f"""
x-kernel: &kernel {{ forwarding: kernel, health_check: {{ type: none }} }}
x-tcp: &tcp {{ <<: *kernel, connect_timeout: 60s }}
x-udp: &udp {{ <<: *kernel, protocol: udp, idle_timeout: 10m }}
rules:
  - {{ <<: *tcp, name: tcp4, listen: "0.0.0.0:{PORT}", backends: ["{BACKEND_V4}"] }}
  - {{ <<: *udp, name: udp4, listen: "0.0.0.0:{PORT}", backends: ["{BACKEND_V4}"] }}
  - {{ <<: *tcp, name: tcp6, listen: "[{v6(NODE)}]:{PORT + 10}", backends: ["[{v6(BACKEND)}]:{BACKEND_PORT}"] }}
  - {{ <<: *udp, name: udp6, listen: "[{v6(NODE)}]:{PORT + 10}", backends: ["[{v6(BACKEND)}]:{BACKEND_PORT}"] }}
  - {{ <<: *tcp, name: preserving, listen: "0.0.0.0:{PRESERVING_PORT}", backends: ["{BACKEND_V4}"], preserve_client_ip: true }}
  - {{ <<: *tcp, name: retrying, listen: "0.0.0.0:{RETRYING_PORT}", backends: ["{v4(BACKEND)}:1", "{BACKEND_V4}"] }}
"""
# The address, port and socket type of the first four rules.
TARGETS = [(*target, kind) for target in [(v4(NODE), PORT), (v6(NODE), PORT + 10)] for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]


def installation_touches_no_firewall():
    shell("dpkg -i /root/tidegate.deb; tidegate health")
    assert "nf_" not in Path("/proc/modules").read_text()


def unprepared_host_is_rejected_before_anything_changes():
    placeholder = CONFIG.read_text()
    result = attempt(f"tidegate init --start --kernel-forwarding --backend {BACKEND_V4}")
    assert result.returncode == 1 and "net.ipv4.ip_forward" in result.stdout, result.stdout
    assert CONFIG.read_text() == placeholder and not Path(DROP_INS).exists()

    CONFIG.write_text(RULES)
    result = attempt("tidegate reload")
    assert result.returncode == 1 and "CAP_NET_ADMIN" in result.stdout, result.stdout
    assert shell("sysctl -n net.ipv4.ip_forward; nft list tables") == "0\n"


def fixes_of_doctor_prepare_the_host():
    commands = paste_fixes()
    for expected in ("kernel-forwarding.conf", "net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding", "nf_conntrack_acct"):
        assert expected in commands, commands
    shell("tidegate reload")


def kernel_carries_every_kind_of_flow():
    for address, port, kind in TARGETS:
        with connect(address, port, kind) as client:
            assert [exchange(client) for _ in range(3)] == [address] * 3
            network.assert_in_kernel(client)
    with connect(v4(NODE), PRESERVING_PORT) as client:
        assert [exchange(client) for _ in range(3)] == [v4(CLIENT)] * 3
        network.assert_in_kernel(client)


def refused_attempt_moves_to_the_next_backend():
    for _ in range(2):
        with connect(v4(NODE), RETRYING_PORT) as client:
            exchange(client)
            network.assert_in_kernel(client)


def closed_connection_stops_counting():
    with connect(v4(NODE), PORT) as client:
        exchange(client)
        name = wait_listed(client)
    wait_until("the connection is no longer listed", lambda: name not in shell("tidegate connections --json"))


def flows_survive_a_flush_an_upgrade_and_a_crash():
    clients = [connect(*target) for target in TARGETS]
    for disruption in ("nft flush ruleset", "tidegate upgrade --timeout 90s", "systemctl kill --signal KILL tidegate", "systemctl restart tidegate"):
        for client in clients:
            exchange(client)
        shell(disruption)
        for client in clients:
            exchange(client)
        for client in clients:
            wait_listed(client)
        with connect(v4(NODE), PORT) as client:
            exchange(client)
            network.assert_in_kernel(client)
    for client in clients:
        client.close()


def ban_cuts_and_blocks_a_client():
    with connect(v4(NODE), PORT) as client:
        exchange(client)
        wait_listed(client)
        try:
            shell(f"tidegate ban --cut {v4(CLIENT)}")
            assert not is_served(v4(NODE), PORT)
            exchange(client)
        except ConnectionResetError:
            return
        finally:
            shell(f"tidegate unban {v4(CLIENT)}")
    raise AssertionError("the connection is still open")


def doctor_fixes_a_dropping_chain():
    # A retransmitted SYN would open the connection without passing the output chain.
    shell("nft 'table inet syns { chain forward { type filter hook forward priority 0; tcp flags & (syn | ack) == syn drop; }; }'")
    # Docker sets the first policy.
    for iptables, chain in [("iptables", "FORWARD"), ("iptables", "OUTPUT"), ("iptables-legacy", "FORWARD")]:
        shell(f"{iptables} -A OUTPUT -d 127.0.0.1 -j ACCEPT; {iptables} -P {chain} DROP")
        try:
            assert not is_served(v4(NODE), PORT)
            assert chain in paste_fixes()
            assert is_served(v4(NODE), PORT)
        finally:
            shell(f"{iptables} -P {chain} ACCEPT; {iptables} -F")
    shell("nft delete table inet syns")


def doctor_fixes_a_full_conntrack_table():
    for _ in range(200):
        connect(v4(NODE), PORT).close()
    shell("sysctl -w net.netfilter.nf_conntrack_max=$(($(sysctl -n net.netfilter.nf_conntrack_count) + 20))")
    assert "nf_conntrack_max" in paste_fixes()


def ufw_still_protects_the_port():
    shell("ufw --force enable")
    try:
        assert not is_served(v4(NODE), PORT)
        shell(f"ufw allow {PORT}; ufw allow {PORT + 10}")
        paste_fixes()
        for target in TARGETS:
            assert is_served(*target), target
        assert not is_served(v4(NODE), RETRYING_PORT)
    finally:
        shell("ufw disable")


def setup_persists_across_a_reboot():
    # The addresses did not exist when the service started.
    shell("systemctl restart tidegate; tidegate reload")
    assert paste_fixes() == ""


def init_grants_the_privileges():
    shell(f"rm -r {DROP_INS}; systemctl daemon-reload")
    options = f"--cluster --advertise {v4(NODE)} --floating-ip {FLOATING_IP} --listen {FLOATING_IP}:{PORT} --backend {BACKEND_V4}"
    shell(f"tidegate init --start --force --kernel-forwarding {options}; test -e {DROP_INS}/kernel-forwarding.conf")
    wait_until("the floating IP is served", lambda: is_served(FLOATING_IP, PORT))


def connection_survives_moves_of_the_floating_ip():
    start_standby()
    try:
        with connect(FLOATING_IP, PORT) as client:
            assert exchange(client) == FLOATING_IP
            for node in ("lb2", "lb1"):
                wait_until(f"{node} has the flow", lambda node=node: has_copies(node))
                shell(f"tidegate ips move {FLOATING_IP} {node}")
                assert exchange(client) == FLOATING_IP
            network.assert_in_kernel(client)
    finally:
        shell("systemctl stop standby")


def group_keeps_a_preserved_connection_between_stateful_firewalls() -> None:
    network.create_inner_network()
    config = CONFIG.read_text().replace(BACKEND_V4, f"{INNER_BACKEND}:{BACKEND_PORT}")
    config = config.replace("    forwarding: kernel\n", "    forwarding: kernel\n    preserve_client_ip: true\n")
    group = f"- {{ address: {FLOATING_IP}, group: db }}\n  - {{ address: {GATEWAY}, group: db }}"
    CONFIG.write_text(config.replace(f'- address: "{FLOATING_IP}"', group))
    shell("systemctl reload tidegate")
    start_standby()
    try:
        wait_until("the group is served", lambda: is_served(FLOATING_IP, PORT))
        with connect(FLOATING_IP, PORT) as client:
            # Each failure hits the holder. A lost link returns after the takeover.
            for failure, repair in [
                ("tidegate ips move {gateway} lb{standby}", "true"),
                ("ip -n switch link set port{holder} down", "ip -n switch link set port{holder} up"),
                ("ip -n switch link set inner{holder} down", "ip -n switch link set inner{holder} up"),
                ("systemctl kill --signal KILL {unit}", "true"),
            ]:
                holder = wait_until("the standby has the flow", holder_with_current_standby)
                standby = NODE + STANDBY - holder
                names = {"gateway": GATEWAY, "holder": holder, "standby": standby, "unit": "tidegate" if holder == NODE else "standby"}
                shell(failure.format(**names))
                wait_until(f"the group moves after `{failure}`", lambda standby=standby: group_holder() == standby)
                assert exchange(client) == v4(CLIENT)
                shell(repair.format(**names))
    finally:
        attempt("systemctl stop standby")
        wait_until("the packaged node runs", lambda: attempt("systemctl is-active tidegate").returncode == 0)


def removal_deletes_only_the_tables_of_tidegate():
    shell("nft add table inet other; systemctl kill --signal KILL tidegate")
    assert "tidegate" in shell("nft list tables")
    shell("dpkg -r tidegate")
    tables = shell("nft list tables")
    assert "tidegate" not in tables and "other" in tables, tables


CHECKS = {
    "first": [
        installation_touches_no_firewall,
        unprepared_host_is_rejected_before_anything_changes,
        fixes_of_doctor_prepare_the_host,
        kernel_carries_every_kind_of_flow,
        refused_attempt_moves_to_the_next_backend,
        closed_connection_stops_counting,
        flows_survive_a_flush_an_upgrade_and_a_crash,
        ban_cuts_and_blocks_a_client,
        doctor_fixes_a_dropping_chain,
        doctor_fixes_a_full_conntrack_table,
        ufw_still_protects_the_port,
    ],
    "second": [
        setup_persists_across_a_reboot,
        kernel_carries_every_kind_of_flow,
        init_grants_the_privileges,
        connection_survives_moves_of_the_floating_ip,
        group_keeps_a_preserved_connection_between_stateful_firewalls,
        removal_deletes_only_the_tables_of_tidegate,
    ],
}


def paste_fixes():
    """Runs the commands that `doctor` prints for kernel forwarding, which must leave no finding. Returns the commands."""

    def findings():
        report = json.loads(attempt(f"tidegate doctor --json {CONFIG} 2>/dev/null").stdout)
        assert all(skipped["check"] not in DOCTOR_CHECKS for skipped in report["skipped"]), report
        return [finding for finding in report["findings"] if finding["check"] in DOCTOR_CHECKS]

    commands = [finding["command"] for finding in findings()]
    for command in commands:
        print(f"  $ {command}")
        shell(command)
    remaining = findings()
    assert not remaining, remaining
    return "\n".join(commands)


def wait_listed(client):
    """Waits until the node lists the flow of `client`, and returns the client's address as the node prints it."""
    address, port = client.getsockname()[:2]
    name = f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
    wait_until(f"the node lists {name}", lambda: name in attempt("tidegate connections --json").stdout)
    return name


def start_standby() -> None:
    """Starts the node lb2 with the rules and floating IPs of the packaged node."""
    config = CONFIG.read_text().replace(f"{v4(NODE)}:9090", f"{v4(STANDBY)}:9090").replace("peers: []", f'peers: ["{v4(NODE)}:9090"]')
    STANDBY_CONFIG.write_text(config.replace('"lb1"', '"lb2"').replace("/var/lib/tidegate", "/root/state"))
    shell(f"""ip netns exec standby sysctl -w net.ipv4.ip_forward=1 net.netfilter.nf_conntrack_acct=1
        systemd-run --unit standby --collect --property NetworkNamespacePath=/run/netns/standby tidegate run {STANDBY_CONFIG}""")


def group_holder() -> int | None:
    """Returns the only host that has both addresses of the group, if there is one."""
    hosts = network.holders(FLOATING_IP)
    return hosts[0] if len(hosts) == 1 and network.holders(GATEWAY) == hosts else None


def holder_with_current_standby() -> int | None:
    """Returns the group's holder if the other node could take over its flows."""
    holder = group_holder()
    return holder if holder and has_copies(f"lb{NODE + STANDBY - holder}") else None


def has_copies(node):
    copies = json.loads(shell("tidegate ips --json"))["ips"][0].get("copies", {})
    return copies.get("flows") and node in copies["up_to_date"]


def main(boot):
    print(shell("uname -sr"), end="")
    network.create()
    failures = 0
    # A boot is expensive, so the remaining checks also run after a failure.
    for check in CHECKS[boot]:
        try:
            check()
            print(f"ok {check.__name__}")
        except (AssertionError, OSError, ValueError):
            failures += 1
            print(f"FAILED {check.__name__}\n{traceback.format_exc()}{attempt('journalctl -u tidegate -n 20 -o cat').stdout}")
    if failures == 0:
        print(f"PASSED {boot}")


if __name__ == "__main__":
    main(sys.argv[1])
