"""Runs one scenario on several fleets concurrently."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from .distance import page_times, with_added_times
from .fleet import Fleet
from .lab import Lab, open_lab
from .model import HOURLY, Row
from .network import enter_new_namespace
from .products import ContainerTidegate, Haproxy, NginxRedis, OptimisticTidegate, Tidegate
from .request_cost import request_cost
from .scenarios import SCENARIOS
from .traffic import Clients, Run, sprayed

FLEETS: dict[str, Callable[[Lab, int], Fleet]] = {
    "tidegate": Tidegate,
    "redis": NginxRedis,
    "haproxy": Haproxy,
    "optimistic": OptimisticTidegate,
    "container": ContainerTidegate,
}
DEFAULT_FLEETS = ["tidegate", "redis", "haproxy"]


@dataclass(frozen=True)
class Trial:
    """The settings that all fleets of a comparison share."""

    binary: Path
    scenario: str
    size: int
    rtt_ms: int
    seed: int
    backend_ms: float


def compare(trial: Trial, fleets: list[str]) -> list[Row]:
    """Returns the rows of all fleets, with the rows for the same clients next to each other."""
    with ExitStack() as pools:
        jobs = []
        for fleet in fleets:
            pool = pools.enter_context(ProcessPoolExecutor(1))
            jobs.append(pool.submit(play_in_own_session, trial, fleet))
    tables = [rows for job in jobs if (rows := job.result())]
    return [row for same_clients in zip(*tables, strict=True) for row in same_clients]


def compare_with_one_node(trial: Trial, fleets: list[str]) -> list[Row]:
    """Returns each fleet's page times on one node, followed by its page times as a cluster."""
    singles, clusters = compare(replace(trial, size=1), fleets), compare(trial, fleets)
    rows = []
    for single, cluster in zip(singles, clusters, strict=True):
        rows += [single, with_added_times(single, cluster)]
    return rows


def play_in_own_session(trial: Trial, fleet: str) -> list[Row]:
    """Linux divides CPU time between sessions, so each client and each node gets its own."""
    os.setsid()
    enter_new_namespace()
    return asyncio.run(play(trial, fleet))


async def play(trial: Trial, fleet: str) -> list[Row]:
    with open_lab(trial.binary, trial.rtt_ms, trial.backend_ms) as lab:
        run = Run(FLEETS[fleet](lab, trial.size), trial.seed)
        await run.fleet.start()
        count = 16 * trial.size
        await Clients(run.fleet, "warm-up", HOURLY, trial.seed).batch(0, count, count, sprayed)
        await run.fleet.settle()
        if trial.scenario == "cost":
            return await request_cost(run.fleet, trial.seed)
        if trial.scenario == "distance":
            return [await page_times(run.fleet)]
        await SCENARIOS[trial.scenario](run)
    return [clients.score() for clients in run.groups]
