"""Causes failovers and failures while the clients write."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

from balancers import PROGRAMS, balancers, restart_first, unreachable_from_first
from clients import CONNECTIONS, clients
from database import SERVERS, Database, wait
from report import Measurement, Write, measure

# A scenario causes events, and yields the name of each event after the servers have settled.
Scenario = Callable[[Database], Iterator[str]]

SECONDS_AFTER_EVENT = 12


def run(database: Database, scenario: Scenario, hosts: list[str]) -> dict[str, dict[str, Measurement]]:
    """Returns the measurements by event and balancer. Each run has new balancers and clients."""
    wait_for_replication(database)
    with balancers(database, hosts):
        time.sleep(4)  # HAProxy uses replicas until it has checked them.
        with clients(database, hosts) as writes:
            for name, log in writes.items():
                wait(f"steady writes through {name}", lambda: is_steady(log, database.primary()))
            marks = [("start", time.monotonic())]
            for event in scenario(database):
                time.sleep(SECONDS_AFTER_EVENT)
                marks.append((event, time.monotonic()))
    stored = database.stored()
    return {event: {name: measure(log, start, end, stored) for name, log in writes.items()}
            for (_, start), (event, end) in pairwise(marks)}


def switchover(database: Database) -> Iterator[str]:
    database.switch_over(database.primary())
    wait_for_replication(database)
    yield "switchover"


def kill(database: Database) -> Iterator[str]:
    old = database.primary()
    database.kill(old)
    wait("a new primary", lambda: database.primary() != old and database.members() == len(SERVERS) - 1)
    yield "kill"
    database.start(old)
    wait_for_replication(database)
    yield "return"


def unreachable(database: Database) -> Iterator[str]:
    with unreachable_from_first(database.primary()):
        time.sleep(20)
    yield "unreachable"


def restart(_: Database) -> Iterator[str]:
    with ThreadPoolExecutor() as pool:
        list(pool.map(restart_first, PROGRAMS))
    yield "restart"


SCENARIOS: dict[str, Scenario] = {"switchover": switchover, "kill": kill, "unreachable": unreachable, "restart": restart}


def wait_for_replication(database: Database) -> None:
    wait("replication", lambda: database.members() == len(SERVERS))


def is_steady(writes: list[Write], primary: str) -> bool:
    count = 2 * CONNECTIONS
    return [write.server for write in writes[-count:]] == [primary] * count
