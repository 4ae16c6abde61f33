"""Turns the recorded writes into measurements, and compares those with the targets."""

from collections import Counter
from itertools import pairwise
from typing import NamedTuple

# tidegate's maximum for one column, by database and event.
TARGETS = {
    ("redis", "switchover"): ("lost", 25),
    ("redis", "return"): ("lost", 0),
    ("patroni", "switchover"): ("failed", 25),
    ("patroni", "return"): ("failed", 0),
    ("galera", "switchover"): ("split_s", 1),
    ("galera", "return"): ("split_s", 1),
    ("galera", "unreachable"): ("split_s", 1),
    ("mariadb", "outdated"): ("lost", 0),
}
# For a node that carries all writes. One of three nodes may fail a third as many.
MAX_FAILED_IN_RESTART = 30
MAX_SECONDS_BEHIND_HAPROXY = 1
# In these events, tidegate may not lose more writes or sessions than the better of HAProxy's two configurations.
NO_WORSE_THAN_HAPROXY = {"stall", "pair_return", "checkpoint", "join", "backup"}


class Write(NamedTuple):
    at: float
    host: str  # The balancer's address.
    key: str
    server: str | None  # None if the write failed.
    lost_session: bool = False  # Whether the write found its long-lived connection broken.


class Measurement(NamedTuple):
    stalled_s: float = 0
    failed: int = 0
    lost: int = 0
    lost_sessions: int = 0
    split_s: float = 0
    recovered: bool = True


def measure(writes: list[Write], start: float, end: float, stored: set[str]) -> Measurement:
    """Measures the writes between two times. `stored` has the keys on the final primary.

    >>> servers = ["old", None, "old", "new", "old", "new", "new"]
    >>> writes = [Write(second, "lb", str(second), server, not server) for second, server in enumerate(servers)]
    >>> measure(writes, 0, 7, stored=set("02356"))
    Measurement(stalled_s=2, failed=1, lost=1, lost_sessions=1, split_s=1.0, recovered=True)
    >>> measure(writes, 7, 17, stored=set())
    Measurement(stalled_s=10, failed=0, lost=0, lost_sessions=0, split_s=0.0, recovered=False)
    """
    hosts = {write.host for write in writes}
    writes = sorted(write for write in writes if start <= write.at < end)
    acknowledged = [write for write in writes if write.server]
    timelines = [[start, *(write.at for write in acknowledged if write.host == host), end] for host in hosts]
    last = [write for write in writes if write.at >= end - 3]
    return Measurement(
        stalled_s=round(max(sum(b - a for a, b in pairwise(times) if b - a > 1) for times in timelines), 1),
        failed=len(writes) - len(acknowledged),
        lost=sum(write.key not in stored for write in acknowledged),
        lost_sessions=sum(write.lost_session for write in writes),
        split_s=split_seconds(acknowledged),
        recovered=all(write.server for write in last) and {write.host for write in last} == hosts,
    )


def missed_targets(database: str, event: str, nodes: int, tidegate: Measurement, *haproxies: Measurement) -> list[str]:
    """Describes each target that tidegate missed. The first of `haproxies` is HAProxy without a stick table.

    >>> missed_targets("redis", "switchover", 3, Measurement(lost=25), Measurement())
    []
    >>> missed_targets("redis", "kill", 3, Measurement(stalled_s=7.1), Measurement(stalled_s=6))
    ['stalled_s is 7.1, above the target of 7']
    >>> missed_targets("galera", "restart", 3, Measurement(failed=11, recovered=False), Measurement())
    ['writes did not recover', 'failed is 11, above the target of 10']
    >>> missed_targets("redis", "stall", 3, Measurement(failed=5, lost_sessions=3), Measurement(failed=5, lost_sessions=3))
    []
    >>> missed_targets("redis", "stall", 3, Measurement(lost=1, lost_sessions=3), Measurement(failed=5))
    ['lost is 1, above the target of 0', 'lost_sessions is 3, above the target of 0']
    >>> missed_targets("galera", "join", 3, Measurement(failed=60), Measurement(failed=67), Measurement(failed=57))
    ['failed is 60, above the target of 57']
    """
    maximums: dict[str, float] = {}
    if (database, event) in TARGETS:
        column, maximum = TARGETS[database, event]
        maximums[column] = maximum
    elif event == "kill":
        maximums["stalled_s"] = round(haproxies[0].stalled_s + MAX_SECONDS_BEHIND_HAPROXY, 1)
    elif event == "restart":
        maximums["failed"] = MAX_FAILED_IN_RESTART // nodes
    elif event in NO_WORSE_THAN_HAPROXY:
        for column in "failed", "lost", "lost_sessions":
            maximums[column] = min(getattr(haproxy, column) for haproxy in haproxies)
    # A balancer that rejects every client would otherwise meet most targets.
    misses = [] if tidegate.recovered else ["writes did not recover"]
    for column, limit in maximums.items():
        if (value := getattr(tidegate, column)) > limit:
            misses.append(f"{column} is {value}, above the target of {limit}")
    return misses


def split_seconds(acknowledged: list[Write]) -> float:
    """Returns how long several servers were in use. A server is in use between writes that are at most 3 s apart."""
    writers: Counter[int] = Counter()  # For each tenth of a second.
    for server in {write.server for write in acknowledged}:
        ticks = [int(write.at * 10) for write in acknowledged if write.server == server]
        writers.update(tick for a, b in pairwise(ticks) if b - a <= 30 for tick in range(a, b))
    return sum(count > 1 for count in writers.values()) / 10
