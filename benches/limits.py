#!/usr/bin/env python3
"""Compares tidegate's cluster-wide rate limits with Redis and with HAProxy's peers.

Each scenario sends the same seeded traffic to three fleets at the same time:

  tidegate  default settings, encrypted gossip, one worker per node
  redis     nginx nodes that run an atomic token bucket in one Redis, which never fails
  haproxy   stick tables shared by `peers`; HAProxy has no token bucket, so it allows `burst`
            requests per sliding refill period, and part of its error is due to that algorithm

`--fleets` can add `optimistic`: tidegate with `consistency: optimistic`, which never waits for a peer.

The columns compare each fleet with an ideal single bucket per key:

  ideal     requests that the ideal bucket admits at the times when they were sent
  +wrong    admissions above the ideal, summed over the keys
  -wrong    admissions below the ideal (wrongly rejected requests), summed over the keys
  misled    429s for a client that did what Retry-After or RateLimit told it
  p50..max  response times in ms; subtract the row `no limit` to get the added latency

A decision falls between a request and its response. The ideal bucket is therefore replayed with both
sets of times, and only a count outside both results is wrong. Redis is the control: if its
row has errors, the host was too busy. On a busy host, the raised priority of the gossip thread favors
tidegate. The fleet `container` is tidegate without that priority, as in a container.

These scenarios run only on request:

  scale     measures what tidegate's cluster itself costs
  cost      measures the latency and the CPU time, including Redis, that a limit of 100 per minute
            adds to a request, with `RateLimit` headers and with default settings (no headers);
            with headers, tidegate should add at most 1.5 times the CPU time that Redis adds, and
            with `--backend-ms 1` less latency
  distance  loads pages of 15 requests under that limit with default settings, on one node and on
            nodes 30 ms apart; the cluster should add at most 10 ms to a page
  flood     saturates tidegate with clients that each exceed a limit of 12 per day; it reports the
            CPU time per request, the RSS of the largest node, and the admitted and ideal totals

  benches/limits.py target/release/tidegate --nodes 3,10 --json limits.json
  benches/limits.py target/release/tidegate --only scale --nodes 3,10,30,60
  benches/limits.py target/release/tidegate --only cost --fleets tidegate,redis --backend-ms 1
  benches/limits.py target/release/tidegate --only distance --fleets tidegate,redis
  benches/limits.py target/release/tidegate --only flood

The script creates its own network namespaces. It needs root, Python 3.11, and the Debian packages
iproute2, nginx, libnginx-mod-http-lua, lua-nginx-redis, redis-server and haproxy. `flood` needs wrk.
"""

import argparse
import asyncio
import json
import os
from pathlib import Path

from harness.bench import prepare_process
from limits_lab.arguments import names_from
from limits_lab.comparison import DEFAULT_FLEETS, FLEETS, Trial, compare, compare_with_one_node
from limits_lab.flood import flood
from limits_lab.model import Row
from limits_lab.network import enter_new_namespace
from limits_lab.scale import scale
from limits_lab.scenarios import SCENARIOS

DEFAULT_RTT_MS = {"regions": 80, "distance": 30}


def print_table(title: str, rows: list[Row]) -> None:
    columns = list(dict.fromkeys(name for row in rows for name in row))
    lines = [columns, *([str(row.get(name, "-")) for name in columns] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    print(f"\n{title}")
    for line in lines:
        print("  ".join(map(str.ljust, line, widths)).rstrip(), flush=True)


def parse_arguments() -> argparse.Namespace:
    def sizes(text: str) -> list[int]:
        return [int(size) for size in text.split(",")]

    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="\n".join(f"{name:16} {scenario.__doc__}" for name, scenario in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("binary", type=Path, help="the tidegate binary to measure")
    all_scenarios = [*SCENARIOS, "scale", "cost", "distance", "flood"]
    add("--only", type=names_from(all_scenarios), default=[*SCENARIOS], help="scenarios")
    add("--fleets", type=names_from(FLEETS), default=DEFAULT_FLEETS, help="fleets to compare")
    add("--nodes", type=sizes, default=[3], help="cluster sizes, such as 3,10")
    add("--rtt", type=int, help="round trip between regions in ms (`regions`: 80, `distance`: 30)")
    add("--backend-ms", type=float, default=0, help="make the backends take this time per request")
    add("--clients", type=int, default=100_000, help="set the number of clients in `flood`")
    add("--seed", type=int, default=1, help="select the arrivals and their nodes")
    add("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    arguments = parser.parse_args()
    if not arguments.binary.is_file():
        parser.error("pass the path of a tidegate binary")
    if min(*arguments.nodes, arguments.clients) < 1:
        parser.error("--nodes and --clients must be at least 1")
    if arguments.backend_ms < 0:
        parser.error("--backend-ms must not be negative")
    if arguments.backend_ms and {"scale", "flood"} & set(arguments.only):
        parser.error("scale and flood do not support --backend-ms")
    if 1 in arguments.nodes and {"rolling_restart", "kill", "slow_node"} & set(arguments.only):
        parser.error("rolling_restart, kill and slow_node need at least 2 nodes")
    return arguments


def measure(name: str, size: int, arguments: argparse.Namespace) -> tuple[int, list[Row]]:
    """Runs a scenario, and returns the round trip that it used and its rows."""
    binary = arguments.binary.resolve()
    if name == "scale":
        return 0, asyncio.run(scale(binary, size, arguments.seed))
    if name == "flood":
        return 0, asyncio.run(flood(binary, size, arguments.clients))
    rtt_ms = arguments.rtt or DEFAULT_RTT_MS.get(name, 0)
    trial = Trial(binary, name, size, rtt_ms, arguments.seed, arguments.backend_ms)
    if name == "distance":
        return rtt_ms, compare_with_one_node(trial, arguments.fleets)
    return rtt_ms, compare(trial, arguments.fleets)


def main() -> None:
    arguments = parse_arguments()
    prepare_process()
    os.umask(0o077)
    enter_new_namespace()
    results: list[Row] = []
    for size in arguments.nodes:
        for name in arguments.only:
            rtt_ms, rows = measure(name, size, arguments)
            load = round(os.getloadavg()[0], 1)
            print_table(f"{name}: {size} nodes, round trip {rtt_ms} ms, host load {load}", rows)
            setting: Row = {"scenario": name, "nodes": size, "rtt_ms": rtt_ms, "host_load": load}
            results += (setting | row for row in rows)
            if arguments.json:
                arguments.json.write_text(json.dumps(results, indent=1) + "\n")


if __name__ == "__main__":
    main()
