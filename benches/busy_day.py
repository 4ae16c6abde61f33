#!/usr/bin/env python3
"""Compares how well tidegate, HAProxy and nginx balance and protect healthy backends under load.

All setups of a scenario run concurrently. Each setup has its own backends, and gets the same
seeded, open-loop requests. docs/internals/benchmarks.md explains the columns.

Needs root, Python 3.11, haproxy, nginx with its stream module, ip, ss and unshare. The `mobile-*`
scenarios also need gunicorn. The script enters its own network namespace.
"""

import argparse
import contextlib
import fnmatch
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path
from statistics import fmean
from typing import get_args

from busy_day_lab.ideal import ideal
from busy_day_lab.model import Outcome, Product, Scenario, Setup
from busy_day_lab.reactor import Reactor
from busy_day_lab.report import Row, print_table, summarize
from busy_day_lab.scenarios import SCENARIOS
from busy_day_lab.site import Site, play
from harness.bench import Bench, output, prepare_process


def matches(name: str, patterns: list[str] | None) -> bool:
    return any(fnmatch.fnmatch(name, pattern) for pattern in patterns or ["*"])


def select_setups(scenario: Scenario, options: argparse.Namespace) -> list[Setup]:
    extras = [
        Setup("tidegate", f"extra{index}", keys) for index, keys in enumerate(options.extra, 1)
    ]
    setups = [
        setup._replace(workers=setup.workers or options.workers)
        for setup in scenario.setups(scenario, options.nodes) + extras
        if matches(setup.name, options.setup)
    ]
    return sorted(setups, key=lambda setup: get_args(Product).index(setup.product))


def copy_files(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for file in source.iterdir():
        if file.is_file():
            shutil.copy(file, target)


def measure(scenario: Scenario, options: argparse.Namespace) -> list[Row]:
    reactor, requests = Reactor(), scenario.requests(options.seed)

    def row(setup: str, outcomes: list[Outcome], peak: int = 0, ejections: int = 0) -> Row:
        return Row(
            scenario=scenario.name,
            setup=setup,
            nodes=options.nodes,
            seed=options.seed,
            lag_ms=round(1000 * fmean(reactor.delays)),
            peak=peak,
            ejections=ejections,
            flows={flow.name: summarize(flow, outcomes, options.nodes) for flow in scenario.flows},
        )

    with contextlib.ExitStack() as stack:
        sites = []
        for setup in select_setups(scenario, options):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            if options.logs:
                target = options.logs / scenario.name / setup.name.replace(" ", "-")
                stack.callback(copy_files, directory, target)
            bench = Bench(
                options.binary.resolve(), rounds=1, seconds=0, directory=directory, stack=stack
            )
            sites.append(Site(bench, reactor, scenario, setup, options.nodes))
        play(reactor, sites, requests)
        rows = [row("ideal", ideal(scenario, requests))]
        for site in sites:
            rows.append(row(site.setup.name, site.clients.outcomes, site.peak(), site.ejections()))
        return rows


def enter_network_namespace() -> None:
    """Runs the script again in a new namespace. `unshare` keeps the process ID."""
    if os.environ.get("BUSY_DAY_ISOLATED") != str(os.getpid()):
        os.environ["BUSY_DAY_ISOLATED"] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv])
    # Socket buffers grow with the MTU, and would hide slow clients.
    output("ip", "link", "set", "lo", "up", "mtu", "1500")


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("binary", type=Path, nargs="?", help="the tidegate binary to measure")
    add("--list", action="store_true", help="describe the scenarios and exit")
    add("--only", action="append", metavar="PATTERN", help="select scenarios; may be repeated")
    add("--setup", action="append", metavar="PATTERN", help="select rows, such as 'tidegate *'")
    add(
        "--extra",
        action="append",
        default=[],
        metavar="YAML",
        help="add a row with these keys in tidegate's upstream, such as 'balance: power_of_two'",
    )
    add("--nodes", type=int, default=1, help="set the number of proxies in each setup")
    add("--workers", type=int, default=2, help="set the worker threads of each tidegate node")
    add("--seed", type=int, default=1, help="select the arrivals and service times")
    add("--json", type=Path, metavar="FILE", help="also write the results, with more detail")
    add("--logs", type=Path, metavar="DIR", help="keep the configurations and logs")
    return parser


def main() -> None:
    parser = argument_parser()
    options = parser.parse_args()
    if options.nodes < 1 or options.workers < 1:
        parser.error("--nodes and --workers must be at least 1")
    scenarios = [
        scenario
        for scenario in SCENARIOS
        if matches(scenario.name, options.only) and select_setups(scenario, options)
    ]
    if not scenarios:
        parser.error("nothing matches --only and --setup; --list shows the scenarios")
    if options.list:
        print("\n".join(f"{scenario.name:22}{scenario.description}" for scenario in scenarios))
        return
    if options.binary is None or not options.binary.is_file():
        parser.error("pass the path of a tidegate binary")
    if any(scenario.gunicorn for scenario in scenarios) and not shutil.which("gunicorn"):
        parser.error("the mobile-* scenarios need gunicorn")
    enter_network_namespace()
    prepare_process()
    results = []
    for scenario in scenarios:
        rows = measure(scenario, options)
        print_table(scenario, rows)
        results += rows
    if options.json:
        options.json.write_text(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
