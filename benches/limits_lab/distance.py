"""Measures how long a browser waits for a page when the other nodes are far away."""

import asyncio
from statistics import median, quantiles
from time import monotonic

from harness.bench import require

from .client import Endpoint
from .fleet import Fleet, Proxy
from .model import SILENT, Row
from .products import Tidegate, count_queries

PAGES, PAUSE_SECONDS = 100, 0.05
REQUESTS_PER_PAGE, CONNECTIONS_PER_BROWSER = 15, 6


async def page_times(fleet: Fleet) -> Row:
    """Loads pages one after another, each as a new client that stays on one node."""
    # In a cluster of up to three nodes, the second node is far from all the others.
    node = fleet.serving[1 % fleet.size]
    queries_before, fallbacks_before = await count_queries(fleet)
    times_ms = []
    for client in range(PAGES):
        times_ms.append(1000 * await load_page(node, client))
        await asyncio.sleep(PAUSE_SECONDS)
    queries, fallbacks = await count_queries(fleet)
    row: Row = {
        "fleet": fleet.name,
        "nodes": fleet.size,
        "p50 ms": round(median(times_ms), 1),
        "p90 ms": round(quantiles(times_ms, n=10)[-1], 1),
    }
    if isinstance(fleet, Tidegate):
        row["queried %"] = round(100 * (queries - queries_before) / (PAGES * REQUESTS_PER_PAGE), 1)
        row["fallbacks"] = fallbacks - fallbacks_before
    return row


def with_added_times(single: Row, cluster: Row) -> Row:
    """Returns a cluster's row, extended by the time that it adds to that of a single node."""
    return cluster | {
        f"added {name}": round(float(cluster[name]) - float(single[name]), 1)
        for name in ("p50 ms", "p90 ms")
    }


async def load_page(node: Proxy, client: int) -> float:
    """Requests a document and then its assets on new connections, and returns the seconds taken."""
    slots = asyncio.Semaphore(CONNECTIONS_PER_BROWSER)
    browser = Endpoint(node.front.host, node.front.port, slots=slots)
    path, header = f"/{SILENT.name}", f"X-Key: browser {client}"
    start = monotonic()
    responses = [await browser.get(path, header)]
    assets = (browser.get(path, header) for _ in range(REQUESTS_PER_PAGE - 1))
    responses += await asyncio.gather(*assets)
    seconds = monotonic() - start
    browser.close()
    statuses = {response.status for response in responses}
    require(statuses == {200}, f"requests within the limit failed: statuses {statuses}")
    return seconds
