"""Sends 10 writes per second through each kind of balancer, and records their outcomes."""

import math
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import product
from threading import Event, Thread

from balancers import PORTS
from database import ERRORS, Database
from report import Write

POOLS = 3
SESSION_LIFETIME = 3600  # Longer than any scenario.
LIFETIMES = [SESSION_LIFETIME, 2]  # Seconds until a pool replaces each of its connections.
CONNECTIONS = POOLS * len(LIFETIMES)
INTERVAL = 0.1  # Seconds between writes. Each is due at a multiple of this interval.
PERIOD = CONNECTIONS * INTERVAL
MAX_WAIT = 2  # Seconds that a write waits for its connection to become free.


@contextmanager
def clients(database: Database, hosts: list[str]) -> Iterator[dict[str, list[Write]]]:
    """Yields a growing list of writes for each kind of balancer."""
    writes: dict[str, list[Write]] = {name: [] for name in PORTS}
    done = Event()
    start = math.ceil(time.monotonic() / INTERVAL) * INTERVAL
    for index, (lifetime, pool) in enumerate(product(LIFETIMES, range(POOLS))):
        # All kinds of balancer get their writes at the same instants, so that an event hits the same writes of each.
        due = start + index * INTERVAL
        for name, port in PORTS.items():
            arguments = (database, hosts[pool % len(hosts)], port, lifetime, due, writes[name], done)
            Thread(target=client, args=arguments, daemon=True).start()
    yield writes
    done.set()


def pause_until_between_writes() -> None:
    """An event that starts now does not race with a write, which could then fail through only some of the balancers."""
    time.sleep((INTERVAL / 2 - time.monotonic()) % INTERVAL)


def client(database: Database, host: str, port: int, lifetime: float, due: float, writes: list[Write], done: Event) -> None:
    """Writes once per period, starting at the time `due`."""
    connection, expires = None, 0.0
    while not done.wait(due - time.monotonic()):
        key, server = os.urandom(16).hex(), None
        had_session = lifetime == SESSION_LIFETIME and due < expires
        if time.monotonic() < due + MAX_WAIT:
            try:
                if due >= expires:
                    if connection is not None:
                        with suppress(*ERRORS):
                            connection.close()
                    connection, expires = database.connect(host, port), due + lifetime
                server = database.write(connection, key)
            except ERRORS as error:
                # A connection to a replica still works, so real pools keep it.
                if not re.search("read.only", str(error)):
                    expires = 0
        writes.append(Write(time.monotonic(), host, key, server, lost_session=had_session and expires == 0))
        due += PERIOD
