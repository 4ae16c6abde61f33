#!/usr/bin/env python3
"""Measures tracing, `tidegate tail` and `tidegate explain`.

cpu      wrk uses 64 connections, and nginx returns a small response. Nodes without tracing, with 1%
         and with 100% sampling alternate. Each has one worker, and runs with its exporter on a CPU
         that the client, the backend and the collector do not use. The result is the median of the
         per-round ratios of CPU time per request, with their range. The case fails unless the
         collector receives at least 90% of the expected spans. `--before` adds an older binary, to
         measure the cost of the features while they are unused.
tail     `tidegate tail` follows one of three nodes, while the other two receive requests at seeded
         random intervals. The latency runs from sending a request to reading its line.
explain  The command's elapsed time with 1,000 routes that each have a backend and a rate limit.

The script needs Linux, Python 3.11, and the Debian packages iproute2, nginx and wrk.
"""

import contextlib
import dataclasses
import json
import random
import re
import statistics
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator
from http.client import HTTPConnection

from harness.bench import Bench, Row, main, output, ratio, require, rules
from harness.collector import run_collector
from harness.node import TIMEOUT_SECONDS, Node, free_port

CPU_TARGETS = {1: "At most 1.03", 100: "At most 1.25"}
# One server span, and one client span for the backend.
SPANS_PER_REQUEST = 2
EXPORT_SECONDS = 6
TAIL_REQUESTS = 200
ROUTES = 1000


def measure_cpu(bench: Bench) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    backend, plain_port, old_port = bench.start_backend(), free_port(), free_port()
    nodes = {plain_port: bench.start_node("plain", rules(plain_port, backend))}
    if bench.before:
        old = dataclasses.replace(bench, binary=bench.before)
        nodes[old_port] = old.start_node("old", rules(old_port, backend))
    traced = []
    for percent in CPU_TARGETS:
        port, collector = free_port(), bench.stack.enter_context(run_collector())
        endpoint = f"http://127.0.0.1:{collector.server_port}"
        section = f'tracing: {{ endpoint: "{endpoint}", sample: {percent}% }}\n'
        nodes[port] = bench.start_node(f"traced-{percent}", section + rules(port, backend))
        traced.append((percent, port, collector))
    requests = dict.fromkeys(nodes, 0)

    def load(port: int) -> int:
        count = bench.run_wrk(port)
        requests[port] += count
        return count

    costs = dict(zip(nodes, bench.compare(nodes, load), strict=True))
    time.sleep(EXPORT_SECONDS)
    if bench.before:
        result = ratio(costs[plain_port], costs[old_port])
        yield Row("CPU per request while unused, × the older binary", result, "1")
    for percent, port, collector in traced:
        spans, expected = collector.spans(), requests[port] * SPANS_PER_REQUEST * percent // 100
        yield Row(f"Spans received at {percent}%", f"{spans:,}", f"About {expected:,}")
        require(spans >= 0.9 * expected, "spans are missing, so the CPU time would be too low")
        result = ratio(costs[port], costs[plain_port])
        yield Row(f"CPU per request at {percent}%, × no tracing", result, CPU_TARGETS[percent])


def measure_tail(bench: Bench) -> Iterator[Row]:
    backend, ports = bench.start_backend(), [free_port() for _ in range(3)]
    node = bench.start_cluster([rules(port, backend) for port in ports])[0]
    command = [str(bench.binary), "tail", "--format", "json", *admin_options(bench, node)]
    tail = bench.stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    bench.stack.callback(tail.kill)
    sent: dict[str, float] = {}
    seen: dict[str, float] = {}

    def read(lines: Iterable[str]) -> None:
        for line in lines:
            seen.update(dict.fromkeys(re.findall(r"/(?:ready|timed)-\d+", line), time.monotonic()))

    def is_followed(port: int) -> bool:
        require(tail.poll() is None, "`tidegate tail` has exited")
        get(port, f"/ready-{port}")
        return f"/ready-{port}" in seen

    threading.Thread(target=read, args=(tail.stdout,), daemon=True).start()
    node.wait_until(lambda: all(map(is_followed, ports)))
    pauses = random.Random(1)
    for index in range(TAIL_REQUESTS):
        time.sleep(pauses.uniform(0, 0.1))
        sent[f"/timed-{index}"] = time.monotonic()
        get(ports[1 + index % 2], f"/timed-{index}")
    node.wait_until(lambda: all(path in seen for path in sent))
    result = median_and_max([seen[path] - start for path, start in sent.items()])
    yield Row("`tail` latency from other nodes, median / maximum", result, "At most 250 ms")


def measure_explain(bench: Bench) -> Iterator[Row]:
    backend, port = free_port(), free_port()
    routes = ", ".join(
        f'{{ name: r{index}, match: {{ path_prefix: /{index} }}, '
        f'backends: ["127.0.0.1:{backend}"], rate_limit: {{ requests_per_second: 10 }} }}'
        for index in range(ROUTES)
    )
    node = bench.start_node("node", rules(port, backend, f"routes: [{routes}]"))
    url, file = f"http://127.0.0.1:{port}/{ROUTES - 1}/a", str(bench.directory / "node.yaml")
    for source, options in (("file", ["--config", file]), ("node", admin_options(bench, node))):
        times = []
        for _ in range(bench.rounds):
            start = time.monotonic()
            report = output(bench.binary, "explain", url, "--json", *options)
            times.append(time.monotonic() - start)
            require(json.loads(report)["route"] == f"r{ROUTES - 1}", report)
        name = f"`explain` for a {source} with {ROUTES:,} routes, median / maximum"
        yield Row(name, median_and_max(times), "Below 1 s")


def admin_options(bench: Bench, node: Node) -> list[str]:
    return [f"--admin=127.0.0.1:{node.admin_port}", f"--token-file={bench.directory / 'token'}"]


def get(port: int, path: str) -> None:
    with contextlib.closing(HTTPConnection("127.0.0.1", port, TIMEOUT_SECONDS)) as connection:
        connection.request("GET", path)
        require(connection.getresponse().read() == b"ok", f"{path} has failed")


def median_and_max(seconds: list[float]) -> str:
    return f"{statistics.median(seconds) * 1000:.0f} ms / {max(seconds) * 1000:.0f} ms"


if __name__ == "__main__":
    cases = {"cpu": measure_cpu, "tail": measure_tail, "explain": measure_explain}
    main(__doc__, cases, rounds=13, accepts_before=True)
