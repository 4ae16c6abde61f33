#!/usr/bin/env python3
"""Measures what each cluster-wide feature costs a busy site whose clients are within their limits.

wrk saturates every node with requests from many clients. In the shape `spread`, each client uses all
nodes. In `pinned`, each client stays on one node, as with keep-alive connections. Rounds without and
with the feature alternate, and every round has new clients. The fleets run one after another:

  tidegate   default settings, encrypted gossip, one worker per node
  container  the same without the raised priority of the gossip thread, as in a container
  redis      nginx nodes that share one Redis; they run only the cases with a plain token bucket

The last three columns cover all rounds with the feature. The other measurements are medians.

  none/s     requests per second without the feature; `billing` still authenticates them
  with/s     requests per second with the feature
  CPU µs     CPU time per request, of all nodes and Redis
  x none     the ratio of that time to the preceding round without the feature
  target     the maximum for that ratio, if this cluster size has one
  p99 ms     the p99 of the slowest node; on three nodes, it should be lower than with Redis
  datagrams  UDP datagrams per request
  queried %  the share of requests that queried the owner of a rate limit key
  fallbacks  queries that failed, so that the node decided from its local table; should be 0
  failed     requests that failed or were rejected; should be 0
  logins     the most attempts that a limit of 5 per minute admitted during a round; should be 5

  benches/cluster_cost.py target/release/tidegate --fleets tidegate,container,redis
  benches/cluster_cost.py target/release/tidegate --only small --nodes 6

The script needs an idle host, wrk, and the requirements of limits.py.
"""

import argparse
import asyncio
import json
import os
from collections.abc import Iterable
from itertools import product
from pathlib import Path
from statistics import median

from harness.bench import prepare_process
from limits_lab.arguments import names_from
from limits_lab.comparison import FLEETS
from limits_lab.cost_cases import CASES, Case
from limits_lab.fleet import Fleet
from limits_lab.lab import open_lab
from limits_lab.model import HOURLY, LOGIN, Limit, Row
from limits_lab.network import enter_new_namespace
from limits_lab.products import Tidegate
from limits_lab.saturation import Round, Saturation

# Keeps the gossip of the previous round out of a baseline round.
PAUSE_SECONDS = 0.5
NAME_WIDTH = max(len(case.name) for case in CASES)


def configure(fleet: Fleet, case: Case) -> None:
    # The readiness check of the Redis fleet uses the hourly limit.
    fleet.limits = [HOURLY, LOGIN]
    if isinstance(case.feature, Limit):
        fleet.limits.append(case.feature)
    if isinstance(fleet, Tidegate):
        fleet.extra_routes = case.routes()
        fleet.extra_sections = "trusted_proxies: [10.78.0.0/16]"


async def measure(case: Case, shape: str, fleet_name: str, arguments: argparse.Namespace) -> Row:
    plain, limited = [], []
    with open_lab(arguments.binary.resolve()) as lab:
        fleet = FLEETS[fleet_name](lab, arguments.nodes)
        configure(fleet, case)
        await fleet.start()
        await fleet.settle()
        load = Saturation(fleet, case, shape == "pinned", arguments.connections, arguments.seconds)
        for _ in range(arguments.rounds):
            await asyncio.sleep(PAUSE_SECONDS)
            plain.append(await load.run_round(case.baseline_path))
            limited.append(await load.run_round(f"/{case.name}"))
    if failed := sum(result.failed for result in plain):
        raise SystemExit(f"{case.name}, {fleet_name}: {failed} requests failed without the feature")
    row: Row = {"case": case.name, "shape": shape, "fleet": fleet_name}
    row |= summarize(plain, limited, case.targets.get(fleet.size))
    if not isinstance(fleet, Tidegate):
        row |= dict.fromkeys(["target", "datagrams", "queried %", "fallbacks"], "-")
    return row


def summarize(plain: list[Round], limited: list[Round], target: float | None) -> Row:
    ratios = [result.cpu_us / base.cpu_us for result, base in zip(limited, plain, strict=True)]
    return {
        "none/s": round(median(result.per_second for result in plain)),
        "with/s": round(median(result.per_second for result in limited)),
        "CPU µs": round(median(result.cpu_us for result in limited)),
        "x none": round(median(ratios), 2),
        "target": target or "-",
        "p99 ms": round(median(result.p99_ms for result in limited), 1),
        "datagrams": round(median(result.datagrams_per_request for result in limited), 2),
        "queried %": round(100 * median(result.queries_per_request for result in limited), 1),
        "fallbacks": sum(result.fallbacks for result in limited),
        "failed": sum(result.failed for result in limited),
        "logins": max(result.logins for result in limited),
    }


def print_line(cells: Iterable[str | float]) -> None:
    name, *others = cells
    print(f"{name:{NAME_WIDTH}}" + "".join(f"{cell:>10}" for cell in others), flush=True)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="\n".join(f"{case.name:{NAME_WIDTH}}  {case.summary}" for case in CASES),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    cases, fleets = [case.name for case in CASES], ["tidegate", "container", "redis"]
    add = parser.add_argument
    add("binary", type=Path, help="the tidegate binary to measure")
    add("--only", type=names_from(cases), default=cases, help="select the cases")
    add("--fleets", type=names_from(fleets), default="tidegate,redis", help="select the fleets")
    add("--shapes", type=names_from(["spread", "pinned"]), default="spread", help="select shapes")
    add("--nodes", type=int, default=3, help="set the cluster size")
    add("--rounds", type=int, default=3, help="set the number of rounds with the feature")
    add("--seconds", type=int, default=2, help="set the length of a round")
    add("--connections", type=int, default=32, help="set the connections per node")
    add("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    arguments = parser.parse_args()
    if not arguments.binary.is_file():
        parser.error("pass the path of a tidegate binary")
    if min(arguments.nodes, arguments.rounds, arguments.seconds, arguments.connections) < 1:
        parser.error("--nodes, --rounds, --seconds and --connections must be at least 1")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    prepare_process()
    os.umask(0o077)
    enter_new_namespace()
    cases = [case for case in CASES if case.name in arguments.only]
    rows: list[Row] = []
    for case, shape, fleet in product(cases, arguments.shapes, arguments.fleets):
        if fleet == "redis" and not isinstance(case.feature, Limit):
            continue
        row = asyncio.run(measure(case, shape, fleet, arguments))
        if not rows:
            print_line(row.keys())
        print_line(row.values())
        rows.append(row)
        if arguments.json:
            arguments.json.write_text(json.dumps(rows, indent=1) + "\n")


if __name__ == "__main__":
    main()
