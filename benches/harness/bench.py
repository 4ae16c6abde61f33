"""Runs the selected cases of a script, and compares proxies side by side."""

import argparse
import contextlib
import json
import os
import re
import resource
import signal
import statistics
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from .node import TIMEOUT_SECONDS, Node, Server, free_port, run_node, run_server, write_config
from .peers import haproxy_command, nginx_command, write_haproxy_config, write_nginx_config

CPUS = sorted(os.sched_getaffinity(0))
PROXY_CPUS, LOAD_CPUS = CPUS[-1:], CPUS[:-1] or CPUS


@dataclass(frozen=True)
class Row:
    name: str
    result: str
    target: str = ""
    misses_target: bool = False


@dataclass(frozen=True)
class Bench:
    """The settings and resources of one case. Its servers stop when the case ends."""

    binary: Path
    rounds: int
    seconds: int
    directory: Path
    stack: contextlib.ExitStack
    sizes: tuple[int, ...] = ()
    baseline: Path | None = None

    def write(self, name: str, text: str) -> Path:
        file = self.directory / name
        file.write_text(text)
        return file

    def in_directory(self, name: str) -> "Bench":
        """Returns a bench with a new subdirectory, for servers whose file names would collide."""
        (self.directory / name).mkdir()
        return replace(self, directory=self.directory / name)

    def start_node(self, name: str, sections: str, workers: int = 1, wait: bool = True) -> Node:
        file, admin_port = self.directory / f"{name}.yaml", free_port()
        write_config(file, admin_port, sections, workers)
        return self.stack.enter_context(run_node(self.binary, file, admin_port, wait))

    def start_cluster(self, configs: list[str], workers: list[int] | None = None) -> list[Node]:
        """Starts a node for each of `configs`, and waits until all have joined."""
        output(self.binary, "keys", "generate", "--file", self.directory / "keys")
        peers = [f"127.0.0.1:{free_port()}" for _ in configs]
        nodes = [
            self.start_node(
                f"n{index}",
                f'cluster: {{ node_name: n{index}, bind_addr: "{peers[index]}", '
                f"peers: {json.dumps(peers)}, keys_file: keys }}\n{sections}",
                workers[index] if workers else 1,
                # A new node with a credential store is not ready until its seeds are running.
                wait=False,
            )
            for index, sections in enumerate(configs)
        ]
        for node in nodes:
            node.wait_until(node.is_ready)
            node.wait_until(
                lambda: json.loads(node.get("/api/v1/status"))["gossip"]["alive"] == len(nodes)
            )
        return nodes

    def start_server(self, port: int, *command: str | Path) -> Server:
        """Starts a server, and waits until it has bound a TCP or UDP port."""
        log_file = self.directory / f"{command[0]}-{port}.log"
        server = self.stack.enter_context(run_server(log_file, *command))
        server.wait_until(lambda: bool(output("ss", "-Hlntu", f"sport = :{port}")))
        return server

    def start_haproxy(self, port: int, sections: str, max_connections: int) -> Server:
        file = self.directory / f"haproxy-{port}.cfg"
        write_haproxy_config(file, sections, max_connections)
        return self.start_server(port, *haproxy_command(file))

    def start_nginx(
        self, port: int, sections: str, modules: Iterable[str] = (), max_connections: int = 4096
    ) -> Server:
        file = self.directory / f"nginx-{port}.conf"
        write_nginx_config(file, sections, modules, max_connections, multi_accept=True)
        return self.start_server(port, *nginx_command(file))

    def start_backend(self) -> int:
        """Starts an HTTP server that responds with `ok`, and returns its port."""
        port = free_port()
        self.start_nginx(
            port,
            "http { access_log off; keepalive_requests 1000000000; "
            f"server {{ listen 127.0.0.1:{port}; return 200 ok; }} }}",
        )
        return port

    def run_wrk(self, port: int, *options: str) -> int:
        """Sends one round of requests, which must all succeed, and returns their number."""
        url = f"http://127.0.0.1:{port}/"
        report = output("wrk", "-t1", "-c64", f"-d{self.seconds}", *options, url)
        require("Non-2xx" not in report and "Socket errors" not in report, report)
        return find_number(r"(\d+) requests in", report)

    def compare(
        self, proxies: Mapping[int, Server], load: Callable[[int], int]
    ) -> list[list[float]]:
        """Returns each proxy's CPU time per operation in each round, in microseconds.

        `proxies` is keyed by port. `load` sends traffic to a port, and returns its operation count.
        """
        for port, proxy in proxies.items():
            output("taskset", "-apc", str(PROXY_CPUS[0]), str(proxy.process.pid))
            load(port)  # Warm-up
        costs: dict[int, list[float]] = {port: [] for port in proxies}
        for index in range(self.rounds):
            for port in sorted(proxies, reverse=index % 2 == 1):
                before, count = proxies[port].cpu_seconds(), load(port)
                require(count > 0, f"no operation succeeded on port {port}")
                costs[port].append((proxies[port].cpu_seconds() - before) * 1e6 / count)
        return list(costs.values())

    def reserve_proxy_cpu(self) -> None:
        """Keeps the clients and backends that start from now on off the proxies' CPU."""
        os.sched_setaffinity(0, LOAD_CPUS)
        self.stack.callback(os.sched_setaffinity, 0, CPUS)


def rules(port: int, backend: int, *settings: str) -> str:
    keys = [f'listen: "127.0.0.1:{port}"', f'backends: ["127.0.0.1:{backend}"]', *settings]
    keys.append("health_check: { type: none }")
    return f"rules: [{{ name: api, protocol: http, {', '.join(keys)} }}]\n"


def ratio(costs: list[float], baseline: list[float]) -> str:
    """Formats the median and the range of the per-round ratios, and both median costs."""
    ratios = [cost / base for cost, base in zip(costs, baseline, strict=True)]
    return (
        f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f}; "
        f"{statistics.median(costs):.1f} µs / {statistics.median(baseline):.1f} µs)"
    )


def require(condition: bool, failure: str) -> None:
    if not condition:
        raise RuntimeError(failure)


def output(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    require(result.returncode == 0, f"{command[0]} failed: {result.stdout}{result.stderr}")
    return result.stdout


def find_number(pattern: str, report: str) -> int:
    match = re.search(pattern, report)
    if match is None:
        raise RuntimeError(f"no match for {pattern} in:\n{report}")
    return int(match[1])


def prepare_process() -> None:
    """Raises the file descriptor limit, and turns SIGTERM into an exception."""
    _, max_descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_descriptors, max_descriptors))
    # An exception stops the servers, which the default action would leave running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def main(
    description: str | None,
    cases: Mapping[str, Callable[[Bench], Iterator[Row]]],
    rounds: int = 7,
    accepts_check: bool = False,
    sizes: tuple[int, ...] = (),
    accepts_baseline: bool = False,
) -> None:
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary", type=Path, help="the tidegate binary to measure")
    parser.set_defaults(baseline=None)
    if accepts_baseline:
        parser.add_argument("baseline", type=Path, nargs="?", help="a binary to compare it with")
    parser.add_argument("--cases", "--only", nargs="+", choices=list(cases), default=list(cases))
    parser.add_argument("--rounds", type=int, default=rounds, help="the rounds of a CPU comparison")
    parser.add_argument("--seconds", type=int, default=1, help="the load per proxy and round")
    if accepts_check:
        parser.add_argument("--check", action="store_true", help="fail if a target is missed")
    if sizes:
        parser.add_argument(
            "--sizes", type=int, nargs=len(sizes), default=sizes, help="the sizes to compare"
        )
    arguments = parser.parse_args()
    if sizes:
        sizes = tuple(arguments.sizes)
    prepare_process()
    binary = arguments.binary.resolve()
    baseline = arguments.baseline.resolve() if arguments.baseline else None
    print("| Measurement | Result | Target |\n| --- | ---: | --- |", flush=True)
    missed = []
    # A case may depend on running last, so the command line does not set the order.
    for name in sorted(arguments.cases, key=list(cases).index):
        with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
            bench = Bench(
                binary, arguments.rounds, arguments.seconds, Path(directory), stack, sizes, baseline
            )
            for row in cases[name](bench):
                print(f"| {row.name} | {row.result} | {row.target} |", flush=True)
                if row.misses_target:
                    missed.append(row.name)
    if missed and accepts_check and arguments.check:
        raise SystemExit(f"targets missed: {'; '.join(missed)}")
