#!/usr/bin/env python3
"""Measures Kubernetes service discovery, against an API server that this script simulates.

latency  The script replaces the endpoint to which its requests hash, and measures the time from the
         watch event to the first response from another endpoint. Each change follows the previous
         one immediately, which is the worst case for a large service.
rolling  h2load sends 2,000 POST requests per second while 100 nginx processes are replaced one by
         one. Each process is killed 200 ms after it is reported as terminating. The node makes
         only one attempt per request, so retries cannot hide a failure.
churn    One of 5,000 endpoints is replaced every 20 ms. The result is the node's total CPU usage
         without traffic, both without health checks and with the default TCP checks.

`cargo test -p tidegate-base --lib zones -- --include-ignored --nocapture` prints the results of the zone simulation.

The script needs Linux, Python 3.11, and the Debian packages iproute2, nghttp2-client and nginx.
"""

import contextlib
import http.client
import ipaddress
import itertools
import json
import statistics
import time
from collections.abc import Iterator

from harness.bench import Bench, Row, find_number, main, require
from harness.kubernetes import Api, run_api
from harness.node import Node, Server, free_port, run_server

SLICE_SIZE, LARGE_SERVICE = 100, 5_000
LATENCY_CHANGES = 100
ROLLING_BACKENDS, ROLLING_SECONDS, DRAIN_SECONDS = 100, 25, 0.2
CHANGES_PER_SECOND, CHURN_SECONDS = 50, 10
NO_CHECKS = "health_check: { type: none }"


class Service:
    """Endpoints on distinct loopback addresses, which one nginx process serves."""

    def __init__(self, bench: Bench, size: int) -> None:
        self.api, self.port = bench.stack.enter_context(run_api()), free_port()
        start_backend(bench, "0.0.0.0", self.port)
        self.unused_ips = map(str, ipaddress.ip_network("127.1.0.0/16").hosts())
        self.ips = list(itertools.islice(self.unused_ips, size))
        for number in range(size // SLICE_SIZE):
            self.publish(number)

    def replace(self, index: int) -> None:
        self.ips[index] = next(self.unused_ips)
        self.publish(index // SLICE_SIZE)

    def publish(self, number: int) -> None:
        self.api.put(number, self.port, self.ips[number * SLICE_SIZE :][:SLICE_SIZE])


def measure_latency(bench: Bench) -> Iterator[Row]:
    for size in (SLICE_SIZE, LARGE_SERVICE):
        service, port = Service(bench, size), free_port()
        start_node(bench, service.api, port, f"balance: consistent_hash, {NO_CHECKS}", size)
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, 10)) as client:
            delays = [1000 * time_change(service, client) for _ in range(LATENCY_CHANGES)]
        result = f"{statistics.median(delays):.0f} ms, at most {max(delays):.0f} ms"
        yield Row(f"Time until a change takes effect, {size:,} endpoints", result, "At most 100 ms")


def measure_rolling(bench: Bench) -> Iterator[Row]:
    api = bench.stack.enter_context(run_api())
    ports, servers = [], []
    for _ in range(2 * ROLLING_BACKENDS):
        ports.append(free_port())
        servers.append(start_backend(bench, "127.0.0.1", ports[-1]))
    for old in range(ROLLING_BACKENDS):
        api.put(old, ports[old], ["127.0.0.1"])
    port, log_file = free_port(), bench.directory / "h2load.log"
    node = start_node(bench, api, port, "connect_attempts: 1", ROLLING_BACKENDS)
    options = f"--h1 -c20 --rps=100 -D{ROLLING_SECONDS} http://127.0.0.1:{port}/"
    with run_server(log_file, "h2load", "-d", bench.write("body", "a"), *options.split()) as client:
        client.wait_until(lambda: node.metric("tidegate_connections_total") > 0)
        for old, new in enumerate(range(ROLLING_BACKENDS, len(ports))):
            api.put(new, ports[new], ["127.0.0.1"])
            api.put(old, ports[old], ["127.0.0.1"], terminating=True)
            time.sleep(DRAIN_SECONDS)
            servers[old].process.kill()
            api.put(old, ports[old], [])
        require(client.process.poll() is None, "the load ended before the last replacement")
        client.process.wait()
    report = log_file.read_text()
    succeeded, failed = (find_number(rf"(\d+) {word}", report) for word in ("succeeded", "failed"))
    result = f"{failed:,} of {succeeded + failed:,}, at {succeeded // ROLLING_SECONDS:,}/s"
    yield Row(f"Requests that fail while {ROLLING_BACKENDS} backends are replaced", result, "0")


def measure_churn(bench: Bench) -> Iterator[Row]:
    name = f"CPU for {LARGE_SERVICE:,} endpoints and {CHANGES_PER_SECOND} changes per second"
    yield Row(name, churn_load(bench, NO_CHECKS), "At most 5% of a core")
    yield Row("The same with TCP health checks", churn_load(bench, "health_check: { type: tcp }"))


def churn_load(bench: Bench, settings: str) -> str:
    service = Service(bench, LARGE_SERVICE)
    node = start_node(bench, service.api, free_port(), settings, LARGE_SERVICE)

    def churn() -> None:
        start = time.monotonic()
        for change in range(1, CHANGES_PER_SECOND * CHURN_SECONDS + 1):
            service.replace(change * (SLICE_SIZE + 1) % LARGE_SERVICE)
            time.sleep(max(0, start + change / CHANGES_PER_SECOND - time.monotonic()))

    idle, usage = node.idle_load(), node.measure(churn)
    expected = {f"{ip}:{service.port}" for ip in service.ips}
    node.wait_until(lambda: healthy_addresses(node) == expected)
    return f"{usage.cpu / usage.elapsed:.1%} ({idle:.1%} without changes)"


def time_change(service: Service, client: http.client.HTTPConnection) -> float:
    def responding_ip() -> str:
        client.request("GET", "/")
        response = client.getresponse()
        require(response.status == 200, f"a request failed with status {response.status}")
        return response.read().decode()

    old, start = responding_ip(), time.monotonic()
    service.replace(service.ips.index(old))
    while responding_ip() == old:
        require(time.monotonic() < start + 10, "the change has no effect")
        time.sleep(0.001)
    return time.monotonic() - start


def start_backend(bench: Bench, ip: str, port: int) -> Server:
    server = f"listen {ip}:{port}; keepalive_requests 1000000; return 200 $server_addr;"
    return bench.start_nginx(port, f"http {{ access_log off; server {{ {server} }} }}")


def start_node(bench: Bench, api: Api, port: int, settings: str, size: int) -> Node:
    """Starts a node, and waits until it has `size` healthy backends."""
    sections = f"""discovery:
  kubernetes: {{ server: "http://127.0.0.1:{api.server_port}" }}
rules:
  - {{ name: web, listen: "127.0.0.1:{port}", protocol: http, {settings},
      backends: [{{ kubernetes: shop/web, port: http }}] }}
"""
    node = bench.start_node(f"node-{port}", sections)
    node.wait_until(lambda: len(healthy_addresses(node)) == size)
    return node


def healthy_addresses(node: Node) -> set[str]:
    backends = json.loads(node.get("/api/v1/backends"))["backends"]
    return {backend["address"] for backend in backends if backend["state"] == "up"}


if __name__ == "__main__":
    main(__doc__, {"latency": measure_latency, "rolling": measure_rolling, "churn": measure_churn})
