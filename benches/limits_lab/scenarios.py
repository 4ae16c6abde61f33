"""The traffic of each scenario. `--help` shows the docstrings."""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from time import monotonic

from .fleet import MAX_EXTRA_NODES
from .model import API, DAILY, GLOBAL, HOURLY, LOGIN, PAGE, PLAN, SMALL, Limit
from .products import Haproxy
from .traffic import Clients, Placement, Run, moving, pinned, skewed, sprayed


async def latency(run: Run) -> None:
    """Light traffic without a limit, under an exact limit and under a fast limit."""
    groups = {"no limit": None, "exact": PLAN, "fast": API}
    await asyncio.gather(*(run.clients(*group).stream(40, 8, keys=80) for group in groups.items()))


async def page_load(run: Run) -> None:
    """Browsers send 95% of the burst at once, and again as soon as the bucket has refilled."""

    async def visit(clients: Clients, limit: Limit, key: int, placement: Placement) -> None:
        await asyncio.sleep(key * 0.4)
        await clients.batch(key, int(0.95 * limit.burst), limit.burst, placement)
        await asyncio.sleep(limit.burst / limit.rate)
        await clients.batch(key, int(0.95 * limit.burst), limit.burst, placement)

    async with asyncio.TaskGroup() as tasks:
        for limit in SMALL, PAGE:
            one, many = run.clients("one node", limit), run.clients("all nodes", limit)
            for key in range(0, 8, 2):
                tasks.create_task(visit(one, limit, key, pinned(key // 2)))
                tasks.create_task(visit(many, limit, key + 1, sprayed))


async def near_limit(run: Run) -> None:
    """Clients stay at 80% and 95% of their rate."""
    loads = [run.load(limit, percent, keys=2) for limit in (SMALL, API) for percent in (80, 95)]
    await asyncio.gather(*loads)


async def cron(run: Run) -> None:
    """After silence, a job sends three times the burst over 32 connections."""
    for limit in PLAN, PAGE, API:
        clients = run.clients("3 bursts at once", limit)
        for key in range(4):
            await clients.batch(key, 3 * limit.burst, 32, sprayed)
            await asyncio.sleep(0.4)


async def quota(run: Run) -> None:
    """A job runs through its hourly quota over 32 connections, and then keeps trying."""
    job = run.clients("110% of the quota", HOURLY)
    await job.batch(0, 5500, 32, sprayed)
    retries = run.clients("then 100 per second", HOURLY)
    retries.previous = job
    await retries.stream(100, 15)


async def paced(run: Run) -> None:
    """Clients with a bucket of their own use 90% of the burst, and then 95% of the rate."""

    def client(limit: Limit) -> Awaitable[None]:
        times = [0.0] * int(0.9 * limit.burst)
        times += [(step + 1) / (0.95 * limit.rate) for step in range(int(5 * limit.rate))]
        schedule = sorted((at + 0.7 * key, key) for at in times for key in range(2))
        return run.clients("burst, then 95%", limit).send(schedule, sprayed)

    await asyncio.gather(*map(client, (SMALL, PAGE, API)))


async def retry_after(run: Run) -> None:
    """Clients send until they get 429, and then wait for as long as Retry-After says."""

    async def obey(clients: Clients, key: int) -> None:
        random, end, has_waited = clients.random(key), monotonic() + 7, False
        while monotonic() < end or has_waited:
            response = await clients.request(key, sprayed(random, 0))
            clients.misled += has_waited and response.status == 429
            has_waited = response.status == 429 and monotonic() < end
            await asyncio.sleep(response.retry_after if has_waited else 0.005)

    if not isinstance(run.fleet, Haproxy):
        groups = [run.clients("obeys Retry-After", limit) for limit in (LOGIN, SMALL, PAGE, API)]
        await asyncio.gather(*(obey(clients, key) for clients in groups for key in range(2)))


async def remaining(run: Run) -> None:
    """Clients send one request at a time, and pause when RateLimit reports no tokens left."""

    async def obey(clients: Clients, key: int) -> None:
        random, end = clients.random(key), monotonic() + 8
        while monotonic() < end:
            response = await clients.request(key, sprayed(random, 0))
            clients.misled += response.status == 429
            await asyncio.sleep(0.005 if response.remaining else 1)

    if not isinstance(run.fleet, Haproxy):
        groups = [run.clients("obeys RateLimit", limit) for limit in (PLAN, SMALL, PAGE, API)]
        await asyncio.gather(*(obey(clients, key) for clients in groups for key in range(2)))


async def login(run: Run) -> None:
    """Five attempts per minute, made slowly or all at once."""
    await run.clients("8 attempts in turn", LOGIN).stream(80, 3, keys=30)
    for attempts in 5, 20:
        clients = run.clients(f"{attempts} attempts at once", LOGIN)
        for key in range(20):
            await clients.batch(key, attempts, attempts, sprayed)
            await asyncio.sleep(0.05)


async def below_and_above(run: Run, placement: Placement) -> None:
    cases = [(limit, percent) for limit in (SMALL, API) for percent in (90, 200)]
    await asyncio.gather(*(run.load(*case, placement=placement) for case in cases))


async def roaming(run: Run) -> None:
    """Clients move to the next node every second."""
    await below_and_above(run, moving)


async def skew(run: Run) -> None:
    """One node receives 90% of the requests."""
    await below_and_above(run, skewed)


async def one_request(run: Run) -> None:
    """Thousands of clients send one request each, while a few exceed their limit."""
    crowds = [run.clients("one request", limit).stream(125, 10, 1250) for limit in (LOGIN, API)]
    await asyncio.gather(*crowds, run.clients("20 attempts", LOGIN).stream(20, 10, keys=10))


async def global_limit(run: Run) -> None:
    """All clients share one bucket."""
    await run.load(GLOBAL, 90, seconds=5)
    await asyncio.sleep(2)
    await run.load(GLOBAL, 200, seconds=5)


async def during(run: Run, seconds: float, operation: Awaitable[None]) -> None:
    """Runs an operation under traffic, between two halves of a check that quotas are kept."""
    idle = run.clients("idle meanwhile", DAILY)
    await idle.stream(105, 2, keys=30)
    await asyncio.gather(
        operation,
        run.clients("12 meanwhile", DAILY).stream(360 / seconds, seconds, keys=30),
        run.load(SMALL, 90, seconds, keys=3),
        run.load(API, 90, seconds),
        run.clients("70% on one node", PAGE).stream(42, seconds, 3, pinned(0)),
        run.load(PAGE, 200, seconds),
    )
    await idle.stream(105, 2, keys=30)


async def rolling_restart(run: Run) -> None:
    """Every node restarts in turn."""

    async def restart() -> None:
        for node in list(run.fleet.serving):
            await asyncio.sleep(0.5)
            await run.fleet.stop(node)
            await run.fleet.add(node.number)

    await during(run, 2 + 1.5 * run.fleet.size, restart())


async def autoscale(run: Run) -> None:
    """Seven nodes with new names start together, and later the seven oldest stop together."""
    fleet = run.fleet

    async def grow_and_shrink() -> None:
        await asyncio.sleep(1)
        await asyncio.gather(*map(fleet.add, range(fleet.size, fleet.size + MAX_EXTRA_NODES)))
        await asyncio.sleep(3)
        await asyncio.gather(*map(fleet.stop, fleet.serving[:MAX_EXTRA_NODES]))

    await during(run, 10, grow_and_shrink())


async def kill(run: Run) -> None:
    """One node is killed."""

    async def crash() -> None:
        await asyncio.sleep(2)
        run.fleet.kill(run.fleet.serving[-1])

    await during(run, 8, crash())


async def slow_node(run: Run) -> None:
    """A node without clients runs for only 20 ms of every 100 ms, as under a CPU quota."""
    process = run.fleet.serving.pop().process

    async def throttle() -> None:
        for _ in range(80):
            process.send_signal(signal.SIGSTOP)
            await asyncio.sleep(0.08)
            process.send_signal(signal.SIGCONT)
            await asyncio.sleep(0.02)

    await asyncio.gather(throttle(), latency(run))


async def regions(run: Run) -> None:
    """Every second node is in another region. Redis is in the first region."""
    await asyncio.gather(
        run.clients("in region 1", PLAN).stream(20, 8, 80, pinned(0)),
        run.clients("in region 2", PLAN).stream(20, 8, 80, pinned(1)),
        run.clients("8 attempts in turn", LOGIN).stream(20, 8, keys=20),
        run.load(SMALL, 90, keys=4),
        run.load(API, 90, keys=3),
    )
    await asyncio.sleep(1)
    await global_limit(run)


Scenario = Callable[[Run], Awaitable[None]]
STEADY = (latency, page_load, near_limit, cron, paced, retry_after, remaining, login, roaming, skew)
OTHERS = (quota, one_request, global_limit, rolling_restart, autoscale, kill, slow_node, regions)
SCENARIOS: dict[str, Scenario] = {scenario.__name__: scenario for scenario in STEADY + OTHERS}
