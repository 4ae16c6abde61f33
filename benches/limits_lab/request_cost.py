"""Measures the latency and the CPU time that an exact limit adds to a request."""

import statistics

from .fleet import Fleet
from .model import PLAN, Limit, Row
from .traffic import Clients

ROUNDS, ROUND_SECONDS, REQUESTS_PER_SECOND = 15, 2, 500
# Each key sends one request per round, which is well within its limit.
KEYS = ROUND_SECONDS * REQUESTS_PER_SECOND


async def measure_round(fleet: Fleet, limit: Limit | None, seed: int) -> dict[str, float]:
    clients = Clients(fleet, "cost", limit, seed)
    cpu_before = fleet.cpu_seconds()
    await clients.stream(REQUESTS_PER_SECOND, ROUND_SECONDS, KEYS)
    cpu = fleet.cpu_seconds() - cpu_before
    score = clients.score()
    if score["admitted"] != score["sent"]:
        raise RuntimeError(f"requests within the limit failed: {score}")
    latencies = {f"{name} ms": float(score[name]) for name in ("p50", "p99")}
    return latencies | {"CPU µs": 1e6 * cpu / float(score["sent"])}


async def request_cost(fleet: Fleet, seed: int) -> Row:
    """Alternates rounds without and with the limit, and returns the medians over the pairs."""
    pairs = []
    for round_seed in range(seed, seed + ROUNDS):
        plain = await measure_round(fleet, None, round_seed)
        pairs.append((plain, await measure_round(fleet, PLAN, round_seed)))
    row: Row = {"fleet": fleet.name}
    for name in plain:
        row[name] = round(statistics.median(limited[name] for _, limited in pairs), 2)
        added = (limited[name] - unlimited[name] for unlimited, limited in pairs)
        row[f"added {name}"] = round(statistics.median(added), 2)
    return row
