"""The description of a scenario, and the seeded requests that it produces. Times are in seconds."""

import random
from collections.abc import Callable
from typing import Literal, NamedTuple

DURATION = 60.0
MAX_WORK_FACTOR = 15  # No request takes more than about this multiple of its flow's mean.

Product = Literal["tidegate", "haproxy", "nginx"]


class BackendSpec(NamedTuple):
    slots: int
    slowness: float = 1  # Multiplies the service time.
    starts_at: float = 0


class Flow(NamedTuple):
    """Poisson arrivals with log-normal service times.

    Requests are for /NAME/KEY, with NAME as the user agent.
    """

    name: str
    rate: float
    mean: float
    sigma: float = 0.5
    deadline: float = 3
    period: tuple[float, float] = (0, DURATION)
    clients: range = range(60)  # Each has an address and stays with one node.
    keys: int = 30
    keeps_alive: bool = True
    is_background: bool = False
    upload: int = 0
    download: int = 0
    transfer_time: float = 0
    streams_for: float = 0  # The response ends this long after its headers.
    is_websocket: bool = False
    roams: bool = False  # The requests of one client reach all nodes.


class Request(NamedTuple):
    at: float
    work: float
    flow: Flow
    client: int
    key: int


class Outcome(NamedTuple):
    request: Request
    status: str
    latency: float
    backend: str = ""


class Setup(NamedTuple):
    """One row of the table. The strings are pieces of the product's configuration."""

    product: Product
    label: str
    pool: str = ""
    front: str = ""
    server: str = ""
    is_weighted: bool = False
    workers: int = 0  # Overrides --workers.

    @property
    def name(self) -> str:
        return f"{self.product} {self.label}"


class Scenario(NamedTuple):
    name: str
    description: str
    backends: list[BackendSpec]
    flows: list[Flow]
    setups: Callable[["Scenario", int], list[Setup]]  # Takes the number of nodes.
    queue_timeout: int = 2
    mode: Literal["http", "tcp"] = "http"
    gunicorn: Literal["tcp", "unix"] | None = None  # Replaces the simulated backends.

    def requests(self, seed: int) -> list[Request]:
        """Every seed offers the same number of requests and the same total work."""
        rng, requests = random.Random(seed), []
        for flow in self.flows:
            count = round(flow.rate * (flow.period[1] - flow.period[0]))
            sizes = [
                min(MAX_WORK_FACTOR, rng.lognormvariate(-(flow.sigma**2) / 2, flow.sigma))
                for _ in range(count)
            ]
            scale = flow.mean * count / sum(sizes)
            requests += [
                Request(
                    rng.uniform(*flow.period),
                    size * scale,
                    flow,
                    rng.choice(flow.clients),
                    rng.randrange(flow.keys),
                )
                for size in sizes
            ]
        return sorted(requests)
