#!/usr/bin/env python3
"""Compares how well tidegate, HAProxy and nginx hide everyday backend incidents from clients.

Each incident runs against the three proxies concurrently. Each proxy has its own simulated backends and gets the same
open-loop load. A cell shows: failed requests / successes slower than 1 s / POSTs executed twice / sessions lost /
requests misdirected to a backup. Requests for the broken URL of a `url-*` incident count only if they are executed twice.

The targets: tidegate fails at most 1.25 times as many requests as the better peer, plus five, and runs no POST twice.
If one HTTP backend is frozen or returns errors, it fails at most a fifth as many. If one is slow, it has at most half as
many slow requests. With sticky sessions or a backup, the only peer is HAProxy, and tidegate must not lose more sessions
or misdirect more requests. With --check, a row that misses a target runs 41 more times, and only the new runs
decide. The miss remains if most of them are unreliable. A POST that runs twice always fails the check.

Needs root, Python 3.11, $TG_BIN, haproxy, nginx with its stream module, nft and unshare. The script enters network and
mount namespaces of its own, so several copies can run concurrently.
"""
import argparse
import asyncio
import contextlib
import fnmatch
import itertools
import json
import os
import random
import shutil
import signal
import socket
import sys
import tempfile
from asyncio import sleep
from pathlib import Path
from subprocess import DEVNULL, Popen, check_call
from time import monotonic

from incident_lab.proxies import PROXIES, TIDEGATE, Run
from incident_lab.report import (CONFIRMATION_RUNS, MAX_STALL, Measurement, Row, deciding_runs, group, print_heading,
                                 print_row)
from incident_lab.site import NAME_SERVER, PROXY_PORT, ZONE, Site, exchange, serve_dns
from incident_lab.stories import BOTH, INCIDENTS

# The runs of one row reach their peak load together, so only a few can share this script's CPU.
MAX_PARALLEL_REPEATS = 3


async def wait_for(node: str, log: Path) -> None:
    for _ in range(150):
        with contextlib.suppress(OSError):
            connection = await asyncio.open_connection(node, PROXY_PORT)
            if await exchange(connection, "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n", None) == "200":
                return
        await sleep(0.2)
    raise RuntimeError(f"{log.stem} does not serve requests:\n{log.read_text()}")


async def measure(run: Run, number: int, nodes: int, folder: Path) -> Measurement:
    """Plays one incident for all proxies, prints its row and returns it."""
    sites = {name: Site(f"127.{1 + number % 250}.{number // 250 * len(PROXIES) + index}", run.incident.backends,
                        nodes if name == "tidegate" else 1, run.incident.state)
             for index, name in enumerate(PROXIES)}
    folder.mkdir()
    with contextlib.ExitStack() as cleanup:
        for name, site in sites.items():
            ZONE[site.name] = (run.incident.ttl, site.backends[:len(site.backends) // 2])
            for backend in site.backends:
                backend.start()
                cleanup.callback(backend.stop, kill=True)
            log = cleanup.enter_context(open(folder / f"{name}.log", "a"))
            for command in PROXIES[name](run, site, folder):
                cleanup.callback(cleanup.enter_context(Popen(command, cwd=folder, stdout=log, stderr=log)).kill)
        await asyncio.gather(*(wait_for(node, folder / f"{name}.log") for name in sites for node in sites[name].nodes))
        await sleep(3 if nodes > 1 else 0)  # The cluster forms.
        await asyncio.gather(*(site.log_in() for site in sites.values()))
        seed, lead, stall = random.getrandbits(32), random.uniform(1, 4), 0.0  # `lead` varies the phase of the checks.
        loads = asyncio.gather(*(site.load(seed) for site in sites.values()))

        async def play(site: Site) -> None:
            await sleep(lead)
            await run.incident.story(site)
            await sleep(run.incident.aftermath)
            site.is_loaded = False

        stories = asyncio.gather(loads, *map(play, sites.values()))
        while not stories.done():
            before = monotonic()
            await sleep(0.2)
            stall = max(stall, monotonic() - before - 0.2)
        stories.result()
    # A busy event loop can flatten a spike without a single long pause.
    stall = max(stall, *(site.max_lag for site in sites.values()))
    results = {name: site.result() for name, site in sites.items()}
    level = "typical" if run.is_typical else "minimal"
    note = f"  unreliable: stalled for {stall:.1f} s" if stall > MAX_STALL else ""
    print_row(Row(run.incident.name, run.mode, level, [results]), note)
    return {"incident": run.incident.name, "mode": run.mode, "level": level, "nodes": nodes,
            "began_at": round(lead, 1), "stall": round(stall, 2), "results": results}


async def measure_all(runs: list[Run], options: argparse.Namespace,
                      folder: Path) -> tuple[list[Measurement], list[Row]]:
    """Returns every measurement, and each row with the runs by which it is evaluated."""
    (folder / "resolv.conf").write_text(f"nameserver {NAME_SERVER}\n")
    rules = ("table ip lab { set gone { type ipv4_addr; }; chain input { type filter hook input priority 0;"
             " ip saddr @gone drop; ip daddr @gone drop; }; }")
    for command in (["ip", "link", "set", "lo", "up"], ["mount", "--bind", "resolv.conf", "/etc/resolv.conf"],
                    [TIDEGATE, "keys", "generate", "--file", "cluster.keys"], ["nft", rules]):
        check_call(command, cwd=folder, stdout=DEVNULL)
    (dns := socket.socket(type=socket.SOCK_DGRAM)).bind((NAME_SERVER, 53))
    asyncio.get_running_loop().add_reader(dns, serve_dns, dns)
    numbers = itertools.count(1)

    async def in_turn(run: Run, slots: asyncio.Semaphore) -> Measurement:
        async with slots:
            number = next(numbers)
            return await measure(run, number, options.nodes, folder / f"{run.incident.name}-{number}")

    print_heading(list(PROXIES))
    slots = asyncio.Semaphore(options.parallel)
    measurements = await asyncio.gather(*(in_turn(run, slots) for run in runs * options.runs))
    slots = asyncio.Semaphore(min(options.parallel, MAX_PARALLEL_REPEATS))
    rows = []
    for run, row in zip(runs, group(measurements), strict=True):
        count = CONFIRMATION_RUNS if options.check and row.needs_confirmation() else 0
        repeats = await asyncio.gather(*(in_turn(run, slots) for _ in range(count)))
        measurements += repeats
        rows.append(deciding_runs(row, repeats))
    return measurements, rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--list", action="store_true", help="describe the incidents and exit")
    parser.add_argument("--only", action="append", metavar="NAME", help="incident or pattern; may be repeated")
    parser.add_argument("--level", choices=("minimal", "typical"), help="default: both")
    parser.add_argument("--mode", choices=BOTH, help="default: both")
    parser.add_argument("--nodes", type=int, default=1, help="size of the tidegate cluster")
    parser.add_argument("--parallel", type=int, default=4, help="rows that run concurrently")
    parser.add_argument("--runs", type=int, default=1, help="repeat each row, and report the medians")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a median misses its target")
    parser.add_argument("--extra", default="", metavar="YAML", help="more keys for tidegate's rule: 'retries: {}'")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results, with more detail")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="copy the configurations and logs to this directory")
    options = parser.parse_args()
    chosen = [each for each in INCIDENTS if any(fnmatch.fnmatch(each.name, name) for name in options.only or ["*"])]
    if options.list:
        return print("\n".join(f"{each.name:15} {each.backends} backends: {each.about}" for each in chosen))
    runs = [Run(incident, mode, level == "typical", options.extra) for incident in chosen for mode in incident.modes
            for level in ("minimal", "typical") if options.level in (None, level) and options.mode in (None, mode)]
    if not runs:
        parser.error("no incident matches")
    if os.environ.get("INCIDENTS_ISOLATED") != str(os.getpid()):
        os.environ["INCIDENTS_ISOLATED"] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv])
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    with tempfile.TemporaryDirectory() as folder:
        measurements, rows = asyncio.run(measure_all(runs, options, Path(folder)))
        if options.logs:
            shutil.copytree(folder, options.logs, dirs_exist_ok=True)
    if options.json:
        options.json.write_text(json.dumps(measurements, indent=1))
    if len(measurements) > len(rows):
        print("\nMedians:")
        for row in rows:
            print_row(row, f"  runs: {len(row.runs)}")
    misses = [miss for row in rows for miss in row.misses()]
    for miss in misses:
        print(f"missed target: {miss}")
    if misses and options.check:
        sys.exit(1)


if __name__ == "__main__":
    main()
