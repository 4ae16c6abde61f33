"""Sends 10 writes per second through each kind of balancer, and records their outcomes."""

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
LIFETIMES = [3600, 2]  # Seconds until a pool replaces each of its connections.
CONNECTIONS = POOLS * len(LIFETIMES)
PERIOD = CONNECTIONS / 10
MAX_WAIT = 2  # Seconds that a write waits for its connection to become free.


@contextmanager
def clients(database: Database, hosts: list[str]) -> Iterator[dict[str, list[Write]]]:
    """Yields a growing list of writes for each kind of balancer."""
    writes: dict[str, list[Write]] = {name: [] for name in PORTS}
    done = Event()
    for lifetime, pool, name in product(LIFETIMES, range(POOLS), PORTS):
        host = hosts[pool % len(hosts)]
        Thread(target=client, args=(database, host, PORTS[name], lifetime, writes[name], done), daemon=True).start()
        time.sleep(PERIOD / CONNECTIONS / len(PORTS))
    yield writes
    done.set()


def client(database: Database, host: str, port: int, lifetime: float, writes: list[Write], done: Event) -> None:
    connection, expires, due = None, 0.0, time.monotonic()
    while not done.wait(due - time.monotonic()):
        key, server = os.urandom(16).hex(), None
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
        writes.append(Write(time.monotonic(), host, key, server))
        due += PERIOD
