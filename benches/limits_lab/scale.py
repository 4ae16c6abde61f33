"""Measures the gossip traffic, CPU time and memory of a tidegate cluster."""

import asyncio
import sys
from collections.abc import Awaitable
from pathlib import Path
from time import monotonic

from .lab import open_lab
from .model import GLOBAL, HOURLY, LOGIN, PLAN, Row
from .network import BACKENDS
from .products import Tidegate, metric_sum
from .traffic import Clients


async def measure(fleet: Tidegate, phase: str, action: Awaitable[object]) -> Row:
    """Returns the cost of an action, averaged over the nodes that run before and after it.

    `busiest` is one node's highest datagram rate. Costs per request are for the whole cluster.
    """

    async def scrape() -> dict[int, tuple[float, str]]:
        pages = {node.process.pid: await fleet.admin(node, "/metrics") for node in fleet.serving}
        return {pid: (page.received, page.body) for pid, page in pages.items()}

    before = await scrape()
    cpu_before = {node.process.pid: node.cpu_seconds() for node in fleet.serving}
    checks, start = fleet.lab.health_checks(), monotonic()
    await action
    checks, seconds = fleet.lab.health_checks() - checks, monotonic() - start
    nodes = [node for node in fleet.serving if node.process.pid in before]
    pids = [node.process.pid for node in nodes]
    cpu = sum(node.cpu_seconds() - cpu_before[node.process.pid] for node in nodes)
    after = await scrape()

    def increases(name: str) -> list[float]:
        return [metric_sum(after[pid][1], name) - metric_sum(before[pid][1], name) for pid in pids]

    sent_bytes = increases('gossip_bytes_total{direction="sent"')
    datagrams = increases('gossip_datagrams_total{direction="sent"')
    requests = sum(increases("limit_admitted_total") + increases("limit_refused_total"))
    # The counters also grow while they are being scraped.
    node_seconds = sum(after[pid][0] - before[pid][0] for pid in pids)
    return {
        "phase": phase,
        "seconds": round(seconds, 2),
        "bytes/s": round(sum(sent_bytes) / node_seconds),
        "datagrams/s": round(sum(datagrams) / node_seconds),
        "busiest": round(max(datagrams) * len(pids) / node_seconds),
        "bytes/request": round(sum(sent_bytes) / requests) if requests else "-",
        "datagrams/request": round(sum(datagrams) / requests, 1) if requests else "-",
        "CPU ms/s": round(1000 * cpu / len(pids) / seconds, 1),
        "MB": round(sum(node.megabytes("RssAnon") for node in nodes) / len(pids), 1),
        "checks/backend/s": round(checks / len(BACKENDS) / seconds, 1),
        "throttled": round(sum(increases("gossip_throttled_total"))),
    }


async def measure_traffic(fleet: Tidegate, seed: int) -> list[Row]:
    """Sends 100 requests per second to the whole cluster, with more and more active keys."""
    cases = (
        ("fast, 1 key", GLOBAL, 1, 0),
        ("hourly, 10 keys", HOURLY, 10, 0),
        ("hourly, 500 keys", HOURLY, 500, 0),
        ("exact, 25 keys", PLAN, 25, 0),
        ("exact, 500 keys", PLAN, 500, 0),
        ("exact, 167 half-used keys", LOGIN, 167, 2),
    )
    rows = []
    for label, limit, keys, used in cases:
        clients = Clients(fleet, label, limit, seed)
        await clients.stream(100, used * keys / 100, keys)
        await asyncio.sleep(1.5)
        row = await measure(fleet, label, clients.stream(100, 5, keys))
        score = clients.score()
        rows.append(row | {name: score[name] for name in ("+wrong", "-wrong", "p50", "p99")})
    return rows


async def scale(binary: Path, size: int, seed: int) -> list[Row]:
    """Measures one cluster while it forms, idles, serves traffic and changes."""
    with open_lab(binary) as lab:
        fleet, start = Tidegate(lab, size), monotonic()

        async def measure_command(*arguments: str) -> Row:
            async def run() -> None:
                result = await asyncio.to_thread(fleet.cli, *arguments)
                outcome["exit"] = result.returncode
                if result.returncode != 0:
                    print(result.stdout[-1000:], result.stderr, file=sys.stderr)

            outcome: Row = {}
            return await measure(fleet, arguments[0], run()) | outcome

        async def join() -> None:
            await fleet.add(size)
            await fleet.wait_for_members("alive", size + 1)

        async def crash() -> None:
            fleet.kill(fleet.serving[-1])
            await fleet.wait_for_members("failed", 1)

        await fleet.start()
        formed: Row = {"phase": "form the cluster", "seconds": round(monotonic() - start, 2)}
        await asyncio.sleep(10)
        rows = [formed, await measure(fleet, "idle", asyncio.sleep(10))]
        rows += await measure_traffic(fleet, seed)
        await asyncio.sleep(2)
        rows.append(await measure_command("status"))
        rows.append(await measure(fleet, "a node joins", join()))
        await asyncio.sleep(5)
        # Nodes in one namespace can share rules only with port 0, so no traffic can follow.
        rules = lab.bench.write("rules.yaml", fleet.rules("127.0.0.1:0"))
        rows.append(await measure_command("apply", str(rules)))
        failures = fleet.cli("events", "--kind", "node_failed", "--json").stdout.splitlines()
        row = await measure(fleet, "all detect a crash", crash())
        return [*rows, row | {"false failures": len(failures)}]
