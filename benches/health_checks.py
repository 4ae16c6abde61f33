#!/usr/bin/env python3
"""Compares the CPU usage of tidegate and HAProxy while they only run health checks.

Both proxies check the same 10,000 backends every 3 s, at the same time and on the same CPU. A round
lasts for one interval, and the first round starts once tidegate has spread its checks over the interval.
On loopback, a proxy's CPU time includes the backend's side of each handshake.

tcp       Both proxies use their default TCP check. HAProxy resets the connection before the handshake
          completes, whereas tidegate completes the handshake and closes the connection normally.
graceful  HAProxy also closes its connections normally (`tcp-check connect linger`).
http      Both proxies request `/`.

The backend listens on all addresses of the host, so run the script in its own network namespace.

The script needs Linux, Python 3.11, and the Debian packages haproxy, iproute2 and nginx.
"""

import functools
import ipaddress
import itertools
import json
import statistics
import time
from collections.abc import Iterator

from harness.bench import PROXY_CPUS, Bench, Row, main, output, ratio, require
from harness.node import Node, Server, free_port

BACKENDS, INTERVAL_SECONDS = 10_000, 3
WARM_UP_INTERVALS = 11


def measure(name: str, check_type: str, haproxy_check: str, bench: Bench) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    addresses = start_backends(bench)
    haproxy = start_haproxy(bench, addresses, haproxy_check)
    node = start_node(bench, addresses, check_type)
    for proxy in (node, haproxy):
        output("taskset", "-apc", str(PROXY_CPUS[0]), str(proxy.process.pid))
    node.wait_until(lambda: healthy_count(node) == BACKENDS)
    time.sleep(WARM_UP_INTERVALS * INTERVAL_SECONDS)
    rounds = [measure_round([node, haproxy]) for _ in range(bench.rounds)]
    require(healthy_count(node) == BACKENDS, "some health checks have failed")
    costs, baseline = map(list, zip(*rounds, strict=True))
    yield Row(f"{name}: CPU per backend and interval, × HAProxy", ratio(costs, baseline), "1.00")
    yield Row("Share of a core, tidegate and HAProxy", f"{share(costs)}, {share(baseline)}")


def measure_round(proxies: list[Server]) -> list[float]:
    """Returns each proxy's CPU time per backend in one interval, in microseconds."""
    starts = [(proxy, proxy.cpu_seconds()) for proxy in proxies]
    time.sleep(INTERVAL_SECONDS)
    return [(proxy.cpu_seconds() - start) * 1e6 / BACKENDS for proxy, start in starts]


def share(costs: list[float]) -> str:
    return f"{statistics.mean(costs) * BACKENDS / 1e6 / INTERVAL_SECONDS:.1%}"


def start_backends(bench: Bench) -> list[str]:
    """Returns distinct loopback addresses, which one nginx process serves."""
    port = free_port()
    server = f"listen {port} backlog=4096; return 200 ok;"
    bench.start_nginx(port, f"http {{ access_log off; server {{ {server} }} }}")
    ips = itertools.islice(ipaddress.ip_network("127.1.0.0/16").hosts(), BACKENDS)
    return [f"{ip}:{port}" for ip in ips]


def start_haproxy(bench: Bench, addresses: list[str], check: str) -> Server:
    port = free_port()
    config = f"""defaults
  timeout connect 1s
  timeout client 1m
  timeout server 1m
  default-server check inter {INTERVAL_SECONDS}s
frontend web
  bind 127.0.0.1:{port}
"""
    for index, address in enumerate(addresses):
        # HAProxy's startup time is quadratic in the size of a section.
        if index % 100 == 0:
            config += f"backend b{index}\n  {check}\n"
        config += f"  server s{index} {address}\n"
    return bench.start_haproxy(port, config, max_connections=100)


def start_node(bench: Bench, addresses: list[str], check_type: str) -> Node:
    sections = f"""rules:
  - name: web
    listen: "127.0.0.1:{free_port()}"
    health_check: {{ type: {check_type}, interval: {INTERVAL_SECONDS}s }}
    backends: {json.dumps(addresses)}
"""
    return bench.start_node("node", sections)


def healthy_count(node: Node) -> int:
    [rule] = json.loads(node.get("/api/v1/rules"))["rules"]
    return int(rule["backends_up"])


if __name__ == "__main__":
    LINGER = "option tcp-check\n  tcp-check connect linger"
    cases = {
        "tcp": functools.partial(measure, "TCP", "tcp", ""),
        "graceful": functools.partial(measure, "TCP without resets", "tcp", LINGER),
        "http": functools.partial(measure, "HTTP", "http", "option httpchk GET /"),
    }
    main(__doc__, cases, rounds=4)
