"""The CPU time that each balancer adds to plain routing."""

import os
import statistics
from collections.abc import Callable, Iterator, Mapping

from harness.bench import (
    CPUS,
    PROXY_CPUS,
    Bench,
    Row,
    find_number,
    output,
    ratio,
    require,
)
from harness.dns import count_queries, dnsperf, start_dnsmasq

from .balancers import HAPROXY, KERNEL_RULE, NGINX, ROUTING, Balancers, Service
from .network import BACKEND_IP, Network

HTTP_PORT = 80
CONCURRENCY = 64
WARM_UP_SECONDS = 0.2
LARGE_BYTES = 1 << 20
# wrk's own report rounds these figures. The script runs only after the load has ended.
WRK_SUMMARY = """function done(summary)
  print(string.format("bytes=%d microseconds=%d", summary.bytes, summary.duration))
end
"""

# Sends traffic to an IP address for some seconds, and returns the microseconds per operation.
Load = Callable[[str, float], float]


def measure_small(bench: Bench) -> Iterator[Row]:
    balancers = start_http(bench, has_rate_limit=False)
    yield from compare(bench, "Small request and response", 0.30, balancers, small_requests())


def measure_large(bench: Bench) -> Iterator[Row]:
    balancers = start_http(bench, has_rate_limit=False)
    script = bench.write("summary.lua", WRK_SUMMARY)

    def load(ip: str, seconds: float) -> float:
        report = wrk(f"http://{ip}/large", seconds, "--script", str(script))
        # Counting responses would ignore the incomplete ones, and so penalize the slower balancers.
        responses = find_number(r"bytes=(\d+)", report) / LARGE_BYTES
        return find_number(r"microseconds=(\d+)", report) / responses

    yield from compare(bench, "1 MiB", 0.10, balancers, load)


def measure_connect(bench: Bench) -> Iterator[Row]:
    balancers = start_http(bench, has_rate_limit=True)
    load = small_requests("-H", "Connection: close")
    yield from compare(bench, "New connection, with a cluster-wide limit", 1.00, balancers, load)


def measure_udp(bench: Bench) -> Iterator[Row]:
    network = start_network(bench)
    with network.backend.entered():
        port = start_dnsmasq(bench, BACKEND_IP)

    def load(ip: str, seconds: float) -> float:
        options = (f"-l{seconds}", f"-c{CONCURRENCY}", f"-q{CONCURRENCY}")
        report = output(*dnsperf(bench, port, *options, ip=ip))
        require(count_queries(report)[1] == 0, report)
        return 1e6 / find_number(r"Queries per second: +(\d+)", report)

    balancers = Balancers(bench, network, Service("udp", port))
    yield from compare(bench, "UDP request and response", 0.35, balancers, load)


def start_network(bench: Bench) -> Network:
    """Also restricts this process, and all that it starts during the case, to one CPU."""
    os.sched_setaffinity(0, PROXY_CPUS)
    bench.stack.callback(os.sched_setaffinity, 0, CPUS)
    return Network(bench.stack)


def start_http(bench: Bench, has_rate_limit: bool) -> Balancers:
    network = start_network(bench)
    (bench.directory / "large").write_bytes(bytes(LARGE_BYTES))
    with network.backend.entered():
        bench.start_nginx(
            HTTP_PORT,
            "http { access_log off; keepalive_requests 1000000000; "
            f"server {{ listen {HTTP_PORT} backlog=4096; location / {{ return 200 ok; }} "
            f"location /large {{ root {bench.directory}; sendfile on; }} }} }}",
        )
    return Balancers(bench, network, Service("tcp", HTTP_PORT, has_rate_limit))


def small_requests(*options: str) -> Load:
    def load(ip: str, seconds: float) -> float:
        return 1e6 / find_number(r"Requests/sec: +(\d+)", wrk(f"http://{ip}/", seconds, *options))

    return load


def wrk(url: str, seconds: float, *options: str) -> str:
    """Sends requests, which must all succeed, and returns the report."""
    # wrk accepts only whole seconds, but also reports its results when it is interrupted.
    limit = ("timeout", "--preserve-status", "--foreground", "--signal=INT", str(seconds))
    report = output(*limit, "wrk", "-t1", f"-c{CONCURRENCY}", "-d1h", *options, url)
    require("Non-2xx" not in report and "Socket errors" not in report, report)
    require(" 0.00B read" not in report, f"{url} sent no response:\n{report}")
    return report


def compare(
    bench: Bench, title: str, target: float, balancers: Balancers, load: Load
) -> Iterator[Row]:
    totals = run_rounds(bench, balancers.addresses, load)
    balancers.check_kernel_rule()
    routing = totals.pop(ROUTING)
    added = {
        name: [total - base for total, base in zip(costs, routing, strict=True)]
        for name, costs in totals.items()
    }
    medians = {name: statistics.median(costs) for name, costs in added.items()}
    listing = ", ".join(f"{name} {median:.1f}" for name, median in medians.items())
    yield Row(f"{title}: µs added to routing ({statistics.median(routing):.1f} µs)", listing)

    peer = min(added.keys() & {NGINX, HAPROXY}, key=medians.__getitem__)
    require(min(added[peer]) > 0, f"{peer} cost less than routing, so the host is not idle")
    ratios = [cost / base for cost, base in zip(added[KERNEL_RULE], added[peer], strict=True)]
    yield Row(
        f"{title}: kernel rule × {peer}",
        ratio(added[KERNEL_RULE], added[peer]),
        f"At most {target:.2f}",
        misses_target=statistics.median(ratios) > target,
    )


def run_rounds(bench: Bench, addresses: Mapping[str, str], load: Load) -> dict[str, list[float]]:
    """Returns the total cost of an operation through each balancer in each round."""
    for ip in addresses.values():
        load(ip, WARM_UP_SECONDS)
    totals: dict[str, list[float]] = {name: [] for name in addresses}
    for _ in range(bench.rounds):
        # Both directions together cancel a steady drift of the CPU's speed.
        first = {name: load(ip, bench.seconds / 2) for name, ip in addresses.items()}
        for name in reversed(first):
            totals[name].append((first[name] + load(addresses[name], bench.seconds / 2)) / 2)
    return totals
