"""Measures the latency and the CPU time that an exact limit adds to a request."""

import asyncio
import statistics

from .fleet import REPORT_SECONDS, Fleet
from .model import PLAN, SILENT, Limit, Row
from .traffic import Clients

ROUNDS, ROUND_SECONDS, REQUESTS_PER_SECOND = 15, 2, 500
# Each key sends one request per round, which is well below half of its limit.
KEYS = ROUND_SECONDS * REQUESTS_PER_SECOND
# The same limit with `headers: true` and with default settings.
MEASURED_LIMITS = (PLAN, SILENT)

Costs = dict[str, float]


async def measure_round(fleet: Fleet, limit: Limit | None, seed: int) -> Costs:
    clients = Clients(fleet, "cost", limit, seed)
    cpu_before = fleet.cpu_seconds()
    await clients.stream(REQUESTS_PER_SECOND, ROUND_SECONDS, KEYS)
    await asyncio.sleep(REPORT_SECONDS)
    cpu = fleet.cpu_seconds() - cpu_before
    score = clients.score()
    if score["admitted"] != score["sent"]:
        raise RuntimeError(f"requests within the limit failed: {score}")
    latencies = {f"{name} ms": float(score[name]) for name in ("p50", "p99")}
    return latencies | {"CPU µs": 1e6 * cpu / float(score["sent"])}


async def request_cost(fleet: Fleet, seed: int) -> list[Row]:
    """Alternates rounds without a limit and with each limit, and returns a row for each limit."""
    pairs: dict[Limit, list[tuple[Costs, Costs]]] = {limit: [] for limit in MEASURED_LIMITS}
    for round_seed in range(seed, seed + ROUNDS):
        plain = await measure_round(fleet, None, round_seed)
        for limit in MEASURED_LIMITS:
            pairs[limit].append((plain, await measure_round(fleet, limit, round_seed)))
    return [summarize(fleet, limit, pairs[limit]) for limit in MEASURED_LIMITS]


def summarize(fleet: Fleet, limit: Limit, pairs: list[tuple[Costs, Costs]]) -> Row:
    """Returns the medians over pairs of rounds without and with the limit."""
    row: Row = {"limit": str(limit), "headers": "on" if limit.headers else "off"}
    row["fleet"] = fleet.name
    for name in pairs[0][0]:
        row[name] = round(statistics.median(limited[name] for _, limited in pairs), 2)
        added = (limited[name] - unlimited[name] for unlimited, limited in pairs)
        row[f"added {name}"] = round(statistics.median(added), 2)
    return row
