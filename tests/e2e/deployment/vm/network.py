"""The guest's network: the node's host, a second node, a client and a backend on one Ethernet, and optionally a second Ethernet."""

import contextlib
import ctypes
import os
import socket
import subprocess
import threading
import time

# The last part of each host's addresses. The packaged node runs in the initial namespace.
NODE, STANDBY, BACKEND, CLIENT = 1, 2, 11, 50
NAMESPACES = {"standby": STANDBY, "backend": BACKEND, "client": CLIENT}
BACKEND_PORT = 7000
# The second Ethernet has the nodes and another backend, whose default gateway is a floating IP.
INNER_BACKEND, GATEWAY = "10.0.1.11", "10.0.1.100"
# Drops every TCP segment that does not fit a connection whose SYN the host has seen.
STATEFUL_FIREWALL = """table inet stateful {
    chain check {
        ct state established,related accept
        meta l4proto != tcp accept
        ct state new tcp flags & (syn | ack) == syn accept
        drop
    }
    chain input { type filter hook input priority filter; jump check; }
    chain output { type filter hook output priority filter; jump check; }
}"""
# The emulated CPU is slow.
TIMEOUT = 120


def v4(host):
    return f"10.0.0.{host}"


def v6(host):
    return f"fd00::{host}"


def attempt(commands):
    """Runs shell commands, and returns the result with both output streams in `stdout`."""
    return subprocess.run(["sh", "-ec", commands], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def shell(commands):
    result = attempt(commands)
    assert result.returncode == 0, f"{commands}\n{result.stdout}"
    return result.stdout


def wait_until(description, poll):
    deadline = time.monotonic() + TIMEOUT
    while not (value := poll()):
        assert time.monotonic() < deadline, f"not within {TIMEOUT} s: {description}"
        time.sleep(0.5)
    return value


def create():
    """Creates the hosts, and starts the backend."""
    shell("ip netns add switch; ip -n switch link add br0 up type bridge")
    for name, host in [(None, NODE), *NAMESPACES.items()]:
        ip = f"ip -n {name}" if name else "ip"
        if name:
            shell(f"ip netns add {name}")
        shell(f"""{ip} link add eth0 up type veth peer port{host} netns switch
            ip -n switch link set port{host} up master br0
            {ip} link set lo up
            {ip} address add {v4(host)}/24 dev eth0
            {ip} address add {v6(host)}/64 dev eth0 nodad""")
    # For `preserve_client_ip`.
    shell(f"ip -n backend route add {v4(CLIENT)} via {v4(NODE)}")
    for address in (v4(BACKEND), v6(BACKEND)):
        for kind, serve in [(socket.SOCK_STREAM, serve_tcp), (socket.SOCK_DGRAM, serve_udp)]:
            listener = open_socket("backend", address, kind)
            listener.bind((address, BACKEND_PORT))
            threading.Thread(target=serve, args=[listener], daemon=True).start()


def create_inner_network() -> None:
    """Creates the second Ethernet, starts its backend, and gives that backend and the client stateful firewalls."""
    shell("ip netns add inner; ip -n switch link add br1 up type bridge")
    for ip, host in [("ip", NODE), ("ip -n standby", STANDBY), ("ip -n inner", BACKEND)]:
        shell(f"""{ip} link add eth1 up type veth peer inner{host} netns switch
            ip -n switch link set inner{host} up master br1
            {ip} address add 10.0.1.{host}/24 dev eth1""")
    shell(f"ip -n inner route add default via {GATEWAY}")
    for namespace in ("client", "inner"):
        shell(f"echo '{STATEFUL_FIREWALL}' | ip netns exec {namespace} nft -f -")
    listener = open_socket("inner", INNER_BACKEND, socket.SOCK_STREAM)
    listener.bind((INNER_BACKEND, BACKEND_PORT))
    threading.Thread(target=serve_tcp, args=[listener], daemon=True).start()


def holders(address: str) -> list[int]:
    """Returns the hosts of the nodes that have `address`."""
    return [host for ip, host in [("ip", NODE), ("ip -n standby", STANDBY)] if f" {address}/" in shell(f"{ip} -o address")]


def open_socket(namespace, address, kind):
    """Creates a socket in `namespace`, in the family of `address`."""
    with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{namespace}") as other:
        enter(other)
        try:
            return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
        finally:
            enter(original)


def enter(namespace):
    if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
        raise OSError(os.strerror(ctypes.get_errno()))


def serve_tcp(listener):
    """Replies to each message with the source address that the backend sees."""

    def serve(connection, source):
        with connection, contextlib.suppress(OSError):
            while connection.recv(4096):
                connection.sendall(source[0].encode())

    listener.listen()
    while True:
        threading.Thread(target=serve, args=listener.accept(), daemon=True).start()


def serve_udp(listener):
    while True:
        _, source = listener.recvfrom(4096)
        listener.sendto(source[0].encode(), source)


def connect(address, port, kind=socket.SOCK_STREAM, timeout=TIMEOUT):
    client = open_socket("client", address, kind)
    client.settimeout(timeout)
    client.connect((address, port))
    return client


def exchange(client):
    """Sends a message, and returns the source address that the backend has seen."""
    client.send(b"x" * 100)
    reply = client.recv(4096)
    if not reply:
        raise ConnectionAbortedError("the connection was closed")
    return reply.decode()


def is_served(address, port, kind=socket.SOCK_STREAM):
    """Whether a new client completes two exchanges, with 5 s for each step."""
    try:
        with connect(address, port, kind, timeout=5) as client:
            return bool(exchange(client) and exchange(client))
    except OSError:
        return False


def assert_in_kernel(client):
    """Checks that the node's host translates the flow of `client`, and has no socket for it."""
    address, port = client.getsockname()[:2]
    family = "ipv6" if ":" in address else "ipv4"
    protocol = "tcp" if client.type == socket.SOCK_STREAM else "udp"
    entry = shell(f"conntrack -L -f {family} -p {protocol} --sport {port}")
    assert f"sport={BACKEND_PORT} " in entry, entry
    assert shell(f"ss -Htn dport = :{port}") == ""
