"""A network of one or two regions, each in its own namespace.

Clients and backends use 10.78.REGION.x, which has no delay. Nodes reach each other and Redis on
10.77.REGION.x, which is delayed between the regions.
"""

import fcntl
import multiprocessing
import os
import select
import struct
from collections import deque
from contextlib import ExitStack
from time import monotonic

from harness import lan
from harness.lan import configure_network

BACKENDS = [f"10.78.1.254:{port}" for port in range(7000, 7005)]
REDIS_HOST = "10.77.1.254"


def region_addresses(region: int) -> str:
    return f"""link set lo up
        addr add 10.77.{region}.254/24 dev lo
        addr add 10.78.{region}.254/24 dev lo\n"""


def enter_new_namespace() -> None:
    lan.enter_new_namespace()
    configure_network(region_addresses(1))


def open_tun(name: str) -> int:
    tunsetiff, tun_without_header = 0x400454CA, 0x1001
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, tunsetiff, struct.pack("16sH22x", name.encode(), tun_without_header))
    return device


def relay_packets(first: int, second: int, delay: float) -> None:
    """Copies packets between two TUN devices after `delay` seconds, which needs no netem."""
    os.setsid()
    queue: deque[tuple[float, int, bytes]] = deque()
    while True:
        timeout = max(0.0, queue[0][0] - monotonic()) if queue else None
        for source in select.select([first, second], [], [], timeout)[0]:
            target = second if source == first else first
            queue.append((monotonic() + delay, target, os.read(source, 2048)))
        while queue and queue[0][0] <= monotonic():
            os.write(*queue.popleft()[1:])


def add_second_region(stack: ExitStack, rtt_ms: int) -> list[str]:
    """Creates region 2, and returns the command prefix that runs a program in it."""
    pid = lan.hold_namespace(stack)
    prefix = ["nsenter", "-n", "-t", str(pid)]
    devices = [open_tun("slow1"), open_tun("slow2")]
    for device in devices:
        stack.callback(os.close, device)
    configure_network(f"""link set slow2 netns {pid}
        link add fast1 type veth peer name fast2 netns {pid}\n""")
    stack.callback(configure_network, "link del fast1\n")
    configure_network(region_addresses(2), prefix)
    for here, there in (1, 2), (2, 1):
        routes = f"""link set slow{here} txqueuelen 10000 up
            link set fast{here} up
            route add 10.77.{there}.0/24 dev slow{here} src 10.77.{here}.254
            route add 10.78.{there}.0/24 dev fast{here} src 10.78.{here}.254\n"""
        configure_network(routes, prefix if here == 2 else [])
    arguments = (*devices, rtt_ms / 2000)
    relay = multiprocessing.get_context("fork").Process(target=relay_packets, args=arguments)
    relay.start()
    stack.callback(relay.join)
    stack.callback(relay.kill)
    return prefix
