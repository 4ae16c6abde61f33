"""Sends seeded traffic, and scores the responses against the ideal bucket."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from random import Random
from time import monotonic

from .client import Response
from .fleet import Fleet
from .model import Limit, Row

# Selects a node, modulo the number of serving nodes, from the time at which a request is due.
Placement = Callable[[Random, float], int]


def sprayed(random: Random, _: float) -> int:
    return random.randrange(1 << 30)


def pinned(node: int) -> Placement:
    return lambda _random, _at: node


def moving(_: Random, at: float) -> int:
    return int(at)


def skewed(random: Random, at: float) -> int:
    return 0 if random.random() < 0.9 else sprayed(random, at)


@dataclass
class Clients:
    """Clients that behave alike, and make up one row of the results."""

    fleet: Fleet
    label: str
    limit: Limit | None
    seed: int
    responses: dict[int, list[Response]] = field(default_factory=lambda: defaultdict(list))
    misled: int = 0
    # An earlier row with the same keys.
    previous: "Clients | None" = None

    def random(self, key: int = 0) -> Random:
        return Random(f"{self.seed} {self.label} {self.limit} {key}")

    async def request(self, key: int, node: int) -> Response:
        front = self.fleet.serving[node % len(self.fleet.serving)].front
        path = f"/{self.limit.name}" if self.limit else "/"
        response = await front.get(path, f"X-Key: {(self.previous or self).label} {key}")
        self.responses[key].append(response)
        return response

    async def send(self, schedule: Iterable[tuple[float, int]], placement: Placement) -> None:
        """Sends each (time, key) when it is due, without waiting for earlier responses."""
        random, start = self.random(-1), monotonic()
        async with asyncio.TaskGroup() as tasks:
            for at, key in schedule:
                if start + at > monotonic():
                    await asyncio.sleep(start + at - monotonic())
                tasks.create_task(self.request(key, placement(random, at)))

    async def stream(
        self, rate: float, seconds: float, keys: int = 1, placement: Placement = sprayed
    ) -> None:
        """Sends `rate` requests per second in total, at random times. The keys take turns."""
        random = self.random()
        times = sorted(random.uniform(0, seconds) for _ in range(round(rate * seconds)))
        await self.send(((at, index % keys) for index, at in enumerate(times)), placement)

    async def batch(self, key: int, size: int, parallel: int, placement: Placement) -> None:
        """Sends `size` requests as fast as `parallel` connections allow."""
        random = self.random(key)
        nodes = iter([placement(random, 0) for _ in range(size)])

        async def work() -> None:
            for node in nodes:
                await self.request(key, node)

        await asyncio.gather(*(work() for _ in range(parallel)))

    def score(self) -> Row:
        totals = dict.fromkeys(("sent", "ideal", "admitted", "+wrong", "-wrong", "errors"), 0)
        waits: list[float] = []
        for key, responses in self.responses.items():
            decided = [response for response in responses if response.status in (200, 429)]
            admitted = sum(response.status == 200 for response in decided)
            early = late = len(decided)
            if self.limit:
                past = [r.sent for r in self.previous.responses[key]] if self.previous else []
                used = self.limit.admissions(past)
                early = self.limit.admissions(past + [r.sent for r in decided]) - used
                late = self.limit.admissions(past + [r.received for r in decided]) - used
            totals["sent"] += len(responses)
            totals["ideal"] += early
            totals["admitted"] += admitted
            totals["+wrong"] += max(0, admitted - max(early, late))
            totals["-wrong"] += max(0, min(early, late) - admitted)
            totals["errors"] += len(responses) - len(decided)
            waits += (1000 * (response.received - response.sent) for response in responses)
        waits.sort()
        shares = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "max": 1.0}
        latency = {name: round(waits[int(q * (len(waits) - 1))], 2) for name, q in shares.items()}
        names = {"clients": self.label, "limit": str(self.limit or "-"), "fleet": self.fleet.name}
        return {**names, **totals, "misled": self.misled, **latency}


@dataclass
class Run:
    """One scenario on one fleet."""

    fleet: Fleet
    seed: int
    groups: list[Clients] = field(default_factory=list)

    def clients(self, label: str, limit: Limit | None) -> Clients:
        self.groups.append(Clients(self.fleet, label, limit, self.seed))
        return self.groups[-1]

    def load(
        self,
        limit: Limit,
        percent: int,
        seconds: float = 8,
        keys: int = 1,
        placement: Placement = sprayed,
    ) -> Awaitable[None]:
        """Each key sends a percentage of its rate."""
        clients = self.clients(f"{percent}% of the rate", limit)
        return clients.stream(limit.rate * keys * percent / 100, seconds, keys, placement)
