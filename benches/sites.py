#!/usr/bin/env python3
"""Measures how the cost of everyday operations grows from 100 to 1,000 sites.

Each site has its own file and access log, two regular expressions, and a rate limit that exempts
a shared list of 1,000 networks. Every tenth site has its own certificate. All sites use the same
two backends, so a drain affects every site.

check    `tidegate check`, and `nginx -t` with the equivalent sites.
cluster  Three nodes start from their directories. Reloads and applies change one site's limit.
quotas   A node reloads sites that have only a monthly quota each. The case runs only if a second
         binary is given, and compares the CPU time of both.

A result is the CPU time of the command and of all nodes, without their idle load. It is the median
of the rounds, apart from the single start. The elapsed time follows in parentheses.

The script needs Linux, Python 3.11, and the Debian packages nginx and openssl.
"""

import contextlib
import json
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from harness.bench import Bench, Row, main, output
from harness.node import Node, Usage, free_port, run_command, run_node, write_config
from harness.peers import nginx_command, nginx_temp_paths, write_nginx_config

NETWORKS = [f"10.{index // 250}.{index % 250}.0/24" for index in range(1000)]
SITES_PER_CERTIFICATE = 10
HIDDEN_FILES, STATIC_FILES = r"/\.(git|env|ht)", r"\.(png|jpe?g|css|js)$"
# Ten times the sites may cost twelve times as much.
GROWTH_MARGIN = 1.2
MAX_NGINX_RATIO = 10
MAX_BASELINE_RATIO = 1.2
# Subtracting the idle load makes shorter CPU times meaningless.
MIN_CPU_SECONDS = 0.005
# The file watcher and gossip finish the work of one round within this time.
SETTLE_SECONDS = 3

Results = dict[str, Usage]


@dataclass(frozen=True)
class Sites:
    """The sites of one size. `directory` has the files that their configurations reference."""

    directory: Path
    count: int
    backends: list[str]

    def certified(self) -> range:
        return range(0, self.count, SITES_PER_CERTIFICATE)

    def write_referenced_files(self) -> None:
        (self.directory / "logs").mkdir()
        (self.directory / "partners.txt").write_text("\n".join(NETWORKS))
        options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=site"
        for index in self.certified():
            stem = self.directory / f"s{index}"
            files = ("-out", f"{stem}.crt", "-keyout", f"{stem}.key")
            name = f"subjectAltName=DNS:s{index}.test"
            output("openssl", "req", *options.split(), "-addext", name, *files)

    def write_rules(self, name: str) -> Path:
        """Writes the rule and all sites to a new directory."""
        target = self.directory / name
        target.mkdir()
        # Port 0 lets the nodes of one host share the rule.
        (target / "00-web.yaml").write_text(
            "networks: { partners: { file: ../partners.txt } }\n"
            'rules:\n  - name: web\n    listen: "127.0.0.1:0"\n    protocol: http\n'
            "    tls: { cert: ../s0.crt, key: ../s0.key }\n"
        )
        for index in range(self.count):
            self.write_site(target, index, limit=100)
        return target

    def write_site(self, target: Path, index: int, limit: int) -> None:
        tls = f"certificates: {{ cert: ../s{index}.crt, key: ../s{index}.key }}"
        (target / f"s{index}.yaml").write_text(f"""\
rules:
  - extend: web
    routes:
      - match: {{ host: s{index}.test }}
        backends: {json.dumps(self.backends)}
        {tls if index in self.certified() else ""}
        access_log: {self.directory}/logs/s{index}.log
        rate_limit: {{ limit: {limit}, window: 1s, exempt: [partners] }}
        routes:
          - {{ match: {{ path_regex: '{HIDDEN_FILES}' }}, respond: 403 }}
          - match: {{ path_regex: '{STATIC_FILES}' }}
            response_headers: {{ set: {{ Cache-Control: max-age=86400 }} }}
""")

    def write_nginx(self) -> Path:
        """Writes the equivalent nginx configuration, also with one file per site."""
        (self.directory / "nginx.d").mkdir()
        listen = f"listen 127.0.0.1:{free_port()}"
        for index in range(self.count):
            tls = f"ssl_certificate s{index}.crt; ssl_certificate_key s{index}.key;"
            (self.directory / f"nginx.d/s{index}.conf").write_text(f"""\
upstream s{index} {{ {" ".join(f"server {backend};" for backend in self.backends)} }}
server {{
  {listen}{" ssl default_server" if index == 0 else ""};
  server_name s{index}.test;
  {tls if index in self.certified() else ""}
  access_log logs/s{index}.log;
  limit_req zone=sites burst=100;
  location / {{ proxy_pass http://s{index}; }}
  location ~ {HIDDEN_FILES} {{ return 403; }}
  location ~ {STATIC_FILES} {{ expires 1d; proxy_pass http://s{index}; }}
}}
""")
        file = self.directory / "nginx.conf"
        write_nginx_config(
            file,
            f"http {{ {nginx_temp_paths()} access_log logs/main.log;\n"
            "server_names_hash_max_size 65536; server_names_hash_bucket_size 128;\n"
            f"geo $partner {{ default 0; {' '.join(f'{network} 1;' for network in NETWORKS)} }}\n"
            "map $partner $client { 0 $server_name$binary_remote_addr; 1 ''; }\n"
            "limit_req_zone $client zone=sites:10m rate=100r/s; include nginx.d/*.conf; }",
        )
        return file


@dataclass(frozen=True)
class Cluster:
    bench: Bench
    nodes: list[Node]
    directories: list[Path]

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def run(self, *arguments: str | Path) -> float:
        """Runs a command against the first node, and returns the command's CPU time."""
        admin = f"--admin=127.0.0.1:{self.nodes[0].admin_port}"
        token = f"--token-file={self.directories[0]}/token"
        return run_command(self.bench.binary, *arguments, admin, token)

    def fetch(self, path: str) -> float:
        self.nodes[0].get(path)
        return 0

    def reload(self) -> float:
        """Reloads every node. Its log shows the result, because polling would cost it CPU time."""
        counts = [count_reloads(directory) for directory in self.directories]
        for node in self.nodes:
            node.process.send_signal(signal.SIGHUP)
        for node, directory, count in zip(self.nodes, self.directories, counts, strict=True):
            node.wait_until(partial(has_reloaded, directory, count))
        return 0

    def measure(
        self, operation: Callable[[], float], prepare: Callable[[int], object] = lambda _: None
    ) -> Usage:
        """`operation` returns the CPU time of its command, and `prepare` gets the round number."""
        rounds = []
        for index in range(self.bench.rounds):
            time.sleep(SETTLE_SECONDS)
            idle = self.usage(pause)
            prepare(index)
            usage = self.usage(operation)
            rounds.append(Usage(usage.above(idle.cpu / idle.elapsed), usage.elapsed))
        return median(rounds)

    def usage(self, operation: Callable[[], float]) -> Usage:
        cpu, start = self.cpu_seconds(), time.monotonic()
        command_cpu = operation()
        return Usage(self.cpu_seconds() - cpu + command_cpu, time.monotonic() - start)


def pause() -> float:
    time.sleep(SETTLE_SECONDS)
    return 0


def count_reloads(directory: Path) -> int:
    return directory.with_suffix(".log").read_text().count(" reloaded")


def has_reloaded(directory: Path, earlier_reloads: int) -> bool:
    return count_reloads(directory) > earlier_reloads


def sees_members(node: Node, count: int) -> bool:
    return bool(json.loads(node.get("/api/v1/status"))["gossip"]["alive"] == count)


def median(rounds: list[Usage]) -> Usage:
    cpu = statistics.median(usage.cpu for usage in rounds)
    return Usage(cpu, statistics.median(usage.elapsed for usage in rounds))


def create_sites(bench: Bench, count: int, ports: list[int]) -> Sites:
    directory = bench.in_directory(f"{count}-sites").directory
    sites = Sites(directory, count, [f"127.0.0.1:{port}" for port in ports])
    sites.write_referenced_files()
    return sites


def time_command(bench: Bench, *command: str | Path) -> Usage:
    rounds = []
    for _ in range(bench.rounds):
        start = time.monotonic()
        rounds.append(Usage(run_command(*command), time.monotonic() - start))
    return median(rounds)


def start_cluster(bench: Bench, sites: Sites) -> tuple[Cluster, Usage]:
    """Starts three nodes, which run the sites in their own directories until the first apply."""
    output(bench.binary, "keys", "generate", "--file", sites.directory / "keys")
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    directories = [sites.write_rules(f"n{index}") for index in range(len(peers))]
    nodes, start = [], time.monotonic()
    for directory, peer in zip(directories, peers, strict=True):
        admin_port = free_port()
        settings = (
            f"access_log: {{ output: {sites.directory}/logs/main.log }}\n"
            f'cluster: {{ node_name: {directory.name}, bind_addr: "{peer}", shared_config: true, '
            f"peers: {json.dumps(peers)}, keys_file: ../keys }}\n"
        )
        write_config(directory / "node.yaml", admin_port, settings)
        node = run_node(bench.binary, directory, admin_port, wait=False)
        nodes.append(bench.stack.enter_context(node))
    for running in nodes:
        running.wait_until(running.is_ready)
    cluster = Cluster(bench, nodes, directories)
    usage = Usage(cluster.cpu_seconds(), time.monotonic() - start)
    for running in nodes:
        running.wait_until(partial(sees_members, running, len(nodes)))
    return cluster, usage


def measure_operations(bench: Bench, sites: Sites) -> Results:
    cluster, start = start_cluster(bench, sites)
    rules, backend = sites.write_rules("conf.d"), sites.backends[0]

    def edit(directories: list[Path], round_index: int) -> None:
        for directory in directories:
            sites.write_site(directory, sites.count // 2, limit=101 + round_index)

    def undrain(round_index: int) -> None:
        if round_index > 0:
            cluster.run("undrain", backend)
            pause()

    results = {"Start": start}
    results["`drain`"] = cluster.measure(partial(cluster.run, "drain", backend), undrain)
    # The backend stays drained, because each site's override adds work to all other operations.
    results["Reload"] = cluster.measure(cluster.reload, partial(edit, cluster.directories))
    cluster.run("apply", rules)
    apply = partial(cluster.run, "apply", rules)
    results["`apply`"] = cluster.measure(apply, partial(edit, [rules]))
    results["`status`"] = cluster.measure(partial(cluster.run, "status"))
    results["`/metrics`"] = cluster.measure(partial(cluster.fetch, "/metrics"))
    results["Dashboard data"] = cluster.measure(partial(cluster.fetch, "/api/v1/overview"))
    return results


def describe(usage: Usage) -> str:
    return f"{usage.cpu * 1000:,.0f} ms ({usage.elapsed * 1000:,.0f} ms)"


def growth_row(bench: Bench, name: str, small: Usage, large: Usage) -> Row:
    few, many = bench.sizes
    growth, limit = large.cpu / max(small.cpu, MIN_CPU_SECONDS), GROWTH_MARGIN * many / few
    result = f"{growth:.1f}×: {describe(small)} to {describe(large)}"
    return Row(f"{name}, {few:,} to {many:,} sites", result, f"At most {limit:g}×", growth > limit)


def measure_check(bench: Bench) -> Iterator[Row]:
    usages = []
    for count in bench.sizes:
        sites = create_sites(bench, count, [free_port(), free_port()])
        ours = time_command(bench, bench.binary, "check", sites.write_rules("conf.d"))
        nginx = time_command(bench, *nginx_command(sites.write_nginx()), "-t", "-q")
        usages.append(ours)
        ratio = ours.cpu / nginx.cpu
        yield Row(
            f"`check` relative to `nginx -t`, {count:,} sites",
            f"{ratio:.1f}×: {describe(ours)} / {describe(nginx)}",
            f"At most {MAX_NGINX_RATIO}×",
            ratio > MAX_NGINX_RATIO,
        )
    yield growth_row(bench, "`check`", *usages)


def measure_cluster(bench: Bench) -> Iterator[Row]:
    ports, results = [bench.start_backend(), bench.start_backend()], []
    for count in bench.sizes:
        # The nodes of one size must stop before those of the next size start.
        with contextlib.ExitStack() as stack:
            sites = create_sites(bench, count, ports)
            results.append(measure_operations(replace(bench, stack=stack), sites))
    small, large = results
    for name in small:
        yield growth_row(bench, name, small[name], large[name])


def quota_route(index: int, limit: int = 1000, path: str = "/") -> str:
    return (
        f"      - {{ match: {{ host: s{index}.test, path_prefix: {path} }}, upstream: app, "
        f'rate_limit: {{ key: "header:X-Api-Key", limit: {limit}, window: 30d }} }}\n'
    )


def quota_rules(routes: list[str]) -> str:
    return (
        'upstreams: [{ name: app, backends: ["127.0.0.1:9"], health_check: { type: none } }]\n'
        'rules:\n  - name: web\n    listen: "127.0.0.1:0"\n    protocol: http\n    routes:\n'
    ) + "".join(routes)


def reload_edit(node: Node, file: Path, rules: str) -> None:
    """Replaces the file, and waits until the file watcher has reloaded it."""
    count = count_reloads(file)
    write_config(file, node.admin_port, rules)
    node.wait_until(partial(has_reloaded, file, count))


def measure_quotas(bench: Bench) -> Iterator[Row]:
    if bench.baseline is None:
        return
    count = bench.sizes[-1]
    routes = [quota_route(index) for index in range(count)]
    nodes = {
        bench.directory / f"{name}.yaml": replace(bench, binary=binary).start_node(
            name, quota_rules(routes)
        )
        for name, binary in [("new", bench.binary), ("baseline", bench.baseline)]
    }
    # Each edit returns the new routes for a round.
    edits: dict[str, Callable[[int], list[str]]] = {
        "changes a quota": lambda index: [quota_route(0, limit=2000 + index), *routes[1:]],
        "adds a site": lambda index: [*routes, quota_route(count + index)],
        "splits a site": lambda index: [*routes, quota_route(index, path="/api")],
    }
    for name, edit in edits.items():
        rounds: dict[Path, list[Usage]] = {file: [] for file in nodes}
        for index in range(bench.rounds):
            routes = edit(index)
            for file, node in nodes.items():
                reload = partial(reload_edit, node, file, quota_rules(routes))
                rounds[file].append(node.measure(reload))
        ours, baseline = map(median, rounds.values())
        ratio = ours.cpu / baseline.cpu
        yield Row(
            f"A reload that {name}, {count:,} sites",
            f"{ratio:.2f}×: {describe(ours)} / {describe(baseline)}",
            f"At most {MAX_BASELINE_RATIO}×",
            ratio > MAX_BASELINE_RATIO,
        )


if __name__ == "__main__":
    cases = {"check": measure_check, "cluster": measure_cluster, "quotas": measure_quotas}
    main(__doc__, cases, rounds=3, accepts_check=True, sizes=(100, 1000), accepts_baseline=True)
