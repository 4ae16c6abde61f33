"""Causes failovers and failures while the clients write."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from typing import Any, NamedTuple

from balancers import FIRST_GID, PROGRAMS, balancers, restart_first
from clients import CONNECTIONS, clients, pause_until_between_writes
from database import SERVERS, Database, wait
from firewall import dropping
from galera import CLUSTERCHECK, Galera
from mariadb import Mariadb
from patroni import Patroni
from processes import frozen
from report import Measurement, Write, measure
from sentinel import Redis

SECONDS_AFTER_EVENT = 12


class Scenario(NamedTuple):
    events: Callable[[Any], Iterator[str]]  # Causes events, and yields the name of each after the servers have settled.
    applies_to: type | tuple[type, ...] = (Redis, Patroni, Galera)  # The databases that can have these events.
    haproxy: str | None = None  # Replaces the database's usual lines for HAProxy.


def run(database: Database, scenario: Scenario, hosts: list[str]) -> dict[str, dict[str, Measurement]]:
    """Returns the measurements by event and balancer. Each run has new balancers and clients."""
    wait_for_replication(database)
    with balancers(database, hosts, scenario.haproxy or database.haproxy):
        time.sleep(4)  # HAProxy uses replicas until it has checked them.
        with clients(database, hosts) as writes:
            for name, log in writes.items():
                wait(f"steady writes through {name}", lambda: is_steady(log, database.primary()))
            marks = [("start", time.monotonic())]
            for event in scenario.events(database):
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
    with dropping(f"skgid {FIRST_GID} ip daddr {database.primary()}"):
        time.sleep(20)
    yield "unreachable"


def restart(_: Database) -> Iterator[str]:
    with ThreadPoolExecutor() as pool:
        list(pool.map(restart_first, PROGRAMS))
    yield "restart"


def stall(database: Database) -> Iterator[str]:
    processes = database.processes(database.primary())
    pause_until_between_writes()
    with frozen(processes):
        time.sleep(4)
    yield "stall"


def pair(database: Redis) -> Iterator[str]:
    old = database.primary()
    replica, survivor = (host for host in SERVERS if host != old)
    database.kill(old)
    database.kill(replica)
    wait("a new primary", lambda: database.primary() == survivor)
    yield "pair_kill"
    database.start(old)
    database.start(replica)
    wait_for_replication(database)
    yield "pair_return"


def checkpoint(database: Patroni) -> Iterator[str]:
    database.restart_primary(checkpoint_seconds=15)
    wait_for_replication(database)
    yield "checkpoint"


def join(database: Galera) -> Iterator[str]:
    database.replace_last_server(transfer_seconds=20)
    yield "join"


def backup(database: Galera) -> Iterator[str]:
    database.lock_writer(seconds=20)
    yield "backup"


def outdated(database: Mariadb) -> Iterator[str]:
    old = database.primary()
    database.switch_over(old)
    yield "promotion"
    database.start(old)
    time.sleep(5)
    database.shut_down(database.primary())
    time.sleep(8)
    database.start(database.primary())
    yield "outdated"


SCENARIOS = {
    "switchover": Scenario(switchover),
    "kill": Scenario(kill),
    "unreachable": Scenario(unreachable),
    "restart": Scenario(restart),
    "stall": Scenario(stall),
    "pair": Scenario(pair, Redis),
    "checkpoint": Scenario(checkpoint, Patroni),
    "join": Scenario(join, Galera, CLUSTERCHECK),
    "backup": Scenario(backup, Galera, CLUSTERCHECK),
    "outdated": Scenario(outdated, Mariadb),
}


def wait_for_replication(database: Database) -> None:
    wait("replication", lambda: database.members() == len(SERVERS))


def is_steady(writes: list[Write], primary: str) -> bool:
    count = 2 * CONNECTIONS
    return [write.server for write in writes[-count:]] == [primary] * count
