"""The backends and the traffic of each scenario."""

from . import setups
from .model import BackendSpec, Flow, Scenario

WEB = [BackendSpec(3)] * 4  # 24 requests per second of 0.5 s each.
PAIR = [BackendSpec(3)] * 2  # Half as many, which keeps an overload cheap to generate.
HEAVY_TAIL = [Flow("users", 20.4, 0.5, sigma=1.3, deadline=10)]
PROMPTS = [Flow("users", 3.2, 2, sigma=0.9, deadline=30, period=(0, 90))]
SURGE = [
    Flow("before", 7, 0.5, period=(0, 10)),
    Flow("surge", 24, 0.5, period=(10, 40)),
    Flow("after", 7, 0.5, period=(40, 60)),
]
USERS, PAGES = Flow("users", 5, 0.5), Flow("users", 5, 0.05, period=(0, 40))
PHONES = Flow("phones", 1, 0.05, deadline=20, period=(0, 40), keeps_alive=False, transfer_time=6)
GROWING = [BackendSpec(3)] * 2 + [BackendSpec(3, starts_at=10)] * 2
GROWTH = [Flow("before", 9, 0.5, period=(0, 20)), Flow("after", 18, 0.5, period=(20, 60))]
SCENARIOS = [
    Scenario(
        "heavy-tail",
        "85% utilization; a few requests take 15 times the mean",
        WEB,
        HEAVY_TAIL,
        setups.for_balance,
        queue_timeout=5,
    ),
    Scenario(
        "workers",
        "heavy-tail with 1 and 16 worker threads",
        WEB,
        HEAVY_TAIL,
        setups.for_workers,
        queue_timeout=5,
    ),
    Scenario(
        "high-limit",
        "60% utilization of eight backends; a limit of 100 is never needed",
        [BackendSpec(2)] * 8,
        [Flow("users", 19.2, 0.5, period=(0, 40))],
        setups.for_high_limit,
    ),
    Scenario(
        "mixed",
        "80% utilization; two of four backends are three times slower",
        [BackendSpec(3)] * 2 + [BackendSpec(3, slowness=3)] * 2,
        [Flow("users", 16, 0.4, deadline=5)],
        setups.for_balance,
    ),
    Scenario(
        "llm-1",
        "80% utilization of eight servers with one slot",
        [BackendSpec(1)] * 8,
        PROMPTS,
        setups.for_balance,
        queue_timeout=20,
    ),
    Scenario(
        "llm-2",
        "80% utilization of four servers with two slots",
        [BackendSpec(2)] * 4,
        PROMPTS,
        setups.for_balance,
        queue_timeout=20,
    ),
    Scenario(
        "overload",
        "twice the capacity for 30 s; clients wait 3 s, queues 1 s",
        PAIR,
        SURGE,
        setups.for_overload,
        queue_timeout=1,
    ),
    Scenario(
        "overload-long-queue",
        "overload, but queues wait 10 s",
        PAIR,
        SURGE,
        setups.for_long_queue,
        queue_timeout=10,
    ),
    Scenario(
        "tenant",
        "one address sends 125% of the capacity",
        PAIR,
        [USERS, Flow("tenant", 15, 0.5, clients=range(99, 100), is_background=True)],
        setups.for_tenant,
        queue_timeout=1,
    ),
    Scenario(
        "crawler",
        "a crawler sends 125% of the capacity from many addresses",
        PAIR,
        [
            USERS,
            Flow(
                "crawler", 15, 0.5, clients=range(100, 50000), keeps_alive=False, is_background=True
            ),
        ],
        setups.for_background,
        queue_timeout=1,
    ),
    Scenario(
        "slow-endpoint",
        "reports of 4 s need more slots than exist",
        WEB,
        [Flow("users", 12, 0.1), Flow("reports", 4, 4, 0.3, deadline=15, is_background=True)],
        setups.for_background,
    ),
    Scenario(
        "mobile-upload",
        "uploads of 500 kB take 6 s; four gunicorn sync workers",
        [BackendSpec(4)],
        [PAGES, PHONES._replace(upload=500_000)],
        setups.for_upload,
        gunicorn="tcp",
    ),
    Scenario(
        "mobile-download",
        "downloads of 5 MB take 10 s",
        [BackendSpec(4)],
        [PAGES, PHONES._replace(download=5_000_000, transfer_time=10)],
        setups.for_download,
        gunicorn="tcp",
    ),
    Scenario(
        "mobile-download-unix",
        "mobile-download with gunicorn on a Unix socket",
        [BackendSpec(4)],
        [PAGES, PHONES._replace(download=5_000_000, transfer_time=10)],
        setups.for_download,
        gunicorn="unix",
    ),
    Scenario(
        "scale-out-http",
        "backends double, then load does; clients stay connected",
        GROWING,
        GROWTH,
        setups.for_scale_out,
    ),
    Scenario(
        "scale-out-tcp",
        "scale-out-http, but connections are balanced",
        GROWING,
        GROWTH,
        setups.for_scale_out,
        mode="tcp",
    ),
    Scenario(
        "hash-calm",
        "hashing at 20% utilization",
        [BackendSpec(9)] * 4,
        [Flow("users", 14, 0.5)],
        setups.for_hash,
    ),
    Scenario(
        "hash-hot-key",
        "hashing at 70% utilization; one key has half of the requests",
        WEB,
        [Flow("users", 8.4, 0.5), Flow("hot", 8.4, 0.5, keys=1)],
        setups.for_hash,
    ),
]


def find(name: str) -> Scenario:
    return next(scenario for scenario in SCENARIOS if scenario.name == name)


def with_spare_capacity(name: str, description: str, *flows: Flow) -> Scenario:
    """The backends never queue, so a limit can only do harm."""
    backends = [BackendSpec(1000)] * 2
    return Scenario(f"spare-{name}", description, backends, [*flows], setups.for_spare_capacity)


POLLS = Flow("polls", 6, 10, sigma=0.2, deadline=30, period=(10, 40))
SOCKETS = POLLS._replace(
    name="sockets", mean=0.005, streams_for=15, is_websocket=True, keeps_alive=False
)
SCENARIOS += [
    find("tenant")._replace(
        name="tenant-roaming",
        description="tenant, but its requests reach all nodes",
        flows=[USERS, find("tenant").flows[1]._replace(roams=True, keeps_alive=False)],
    ),
    with_spare_capacity(
        "tenfold",
        "traffic suddenly rises tenfold",
        Flow("before", 4, 0.5, period=(0, 15)),
        Flow("after", 40, 0.5, period=(15, 35)),
    ),
    with_spare_capacity(
        "start", "the nodes start under full load", Flow("users", 60, 0.5, period=(0, 15))
    ),
    with_spare_capacity("polls", "long polls and WebSockets beside pages", PAGES, POLLS, SOCKETS),
    with_spare_capacity(
        "llm",
        "responses are streamed for 10 s",
        Flow("prompts", 6, 0.4, sigma=0.7, deadline=30, period=(0, 40), streams_for=10),
    ),
    with_spare_capacity(
        "abandoned",
        "clients abandon all long polls and many LLM requests",
        PAGES,
        POLLS._replace(deadline=2),
        Flow("prompts", 4, 4, deadline=4, period=(0, 40)),
    ),
    with_spare_capacity(
        "mix",
        "requests take either 5 ms or 5 s",
        Flow("fast", 10, 0.005, period=(0, 30)),
        Flow("slow", 10, 5, sigma=0.2, deadline=30, period=(0, 30)),
    ),
    with_spare_capacity(
        "dependency",
        "a dependency makes every request ten times slower",
        Flow("before", 20, 0.1, period=(0, 15)),
        Flow("after", 20, 1, deadline=10, period=(15, 45)),
    ),
]
