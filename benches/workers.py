#!/usr/bin/env python3
"""Measures the CPU cost of a second worker with the production configuration.

Three setups alternate: a node with one worker, a node with two workers, and two nodes with one
worker each. The last setup shares no memory, so it separates the cost of sharing from the cost of
using a second CPU. Each worker gets 64 keep-alive connections on average, all from one address.
The results are medians of per-round ratios, with their ranges. docs/internals/scaling.md explains
how to read them.

The script needs Linux, two CPUs, Python 3.11, and the Debian packages iproute2, nginx and wrk.
"""

import statistics
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from harness.bench import CPUS, Bench, Row, main, ratio, require, rules
from harness.node import Node, free_port

PRODUCTION = (
    "rate_limit: { requests_per_second: 1000000, burst: 1000000, scope: cluster }",
    "retries: { on: [connect, refused, 502, 503, 504], attempts: 2 }",
    "response_headers: { set: { strict-transport-security: max-age=63072000 } }",
)


@dataclass
class Setup:
    nodes: list[Node]
    # Each entry gets its own wrk process.
    ports: list[int]
    # The CPU time per request in each round, in microseconds.
    costs: list[float] = field(default_factory=list)
    log_costs: list[float] = field(default_factory=list)
    requests: int = 0

    def load(self, bench: Bench) -> int:
        with ThreadPoolExecutor() as clients:
            count = sum(clients.map(bench.run_wrk, self.ports))
        require(count > 0, "no request succeeded")
        self.requests += count
        return count

    def measure_round(self, bench: Bench) -> None:
        total, log = self.cpu_seconds(), self.log_cpu_seconds()
        count = self.load(bench)
        self.costs.append((self.cpu_seconds() - total) * 1e6 / count)
        self.log_costs.append((self.log_cpu_seconds() - log) * 1e6 / count)

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def log_cpu_seconds(self) -> float:
        return sum(thread_cpu_seconds(node, "access-log") for node in self.nodes)


def measure_cpu(bench: Bench) -> Iterator[Row]:
    require(len(CPUS) >= 2, "two workers need two CPUs")
    backend, ports = bench.start_backend(), [free_port() for _ in range(3)]
    configs = [
        f'access_log: {{ output: "{bench.directory}/{port}.log", format: combined }}\n'
        + rules(port, backend, *PRODUCTION)
        for port in ports
    ]
    nodes = bench.start_cluster(configs, workers=[1, 1, 2])
    one_worker = Setup(nodes[:1], ports[:1])
    two_nodes = Setup(nodes[:2], ports[:2])
    two_workers = Setup(nodes[2:], ports[2:] * 2)
    setups = [one_worker, two_workers, two_nodes]
    for setup in (two_workers, two_nodes):
        setup.load(bench)  # Warm-up
    for _ in range(bench.rounds):
        for setup in setups:
            setup.measure_round(bench)
        setups.reverse()

    requests = sum(setup.requests for setup in setups)
    admitted = sum(node.metric("tidegate_limit_admitted_total") for node in nodes)
    require(admitted >= requests, f"the rate limit counted {admitted} of {requests} requests")
    logged = sum(count_lines(bench.directory / f"{port}.log") for port in ports)
    require(logged >= 0.99 * requests, f"the access logs have {logged} of {requests} requests")

    for name, baseline in (("one worker", one_worker), ("two one-worker nodes", two_nodes)):
        result = ratio(two_workers.costs, baseline.costs)
        yield Row(f"CPU per request with two workers, × {name}", result)
    log_cost = statistics.median(two_workers.log_costs)
    yield Row("CPU per line in the access log thread", f"{log_cost:.2f} µs", "Below 2 µs")


def thread_cpu_seconds(node: Node, name: str) -> float:
    for thread in Path(f"/proc/{node.process.pid}/task").iterdir():
        try:
            if (thread / "comm").read_text().strip() == name:
                return int((thread / "schedstat").read_text().split()[0]) / 1e9
        except (FileNotFoundError, ProcessLookupError):
            continue  # A short-lived thread has exited.
    raise RuntimeError(f"cannot read the CPU time of the thread {name}")


def count_lines(file: Path) -> int:
    with file.open("rb") as lines:
        return sum(1 for _ in lines)


if __name__ == "__main__":
    main(__doc__, {"cpu": measure_cpu}, rounds=15)
