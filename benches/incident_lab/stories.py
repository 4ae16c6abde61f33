"""The incidents."""
import asyncio
from asyncio import sleep
from collections.abc import Awaitable, Callable
from functools import partial
from subprocess import check_call
from typing import NamedTuple

from .site import LATENCY, RATE, ZONE, Site, State

BOTH = ("http", "tcp")


async def roll(site: Site, down: float, gap: float, kill: bool = False, notice: float = 0, repeat: int = 0) -> None:
    """Restarts each backend in turn, or the first `repeat` times. It fails its check for `notice` seconds first."""
    for backend in site.backends[:1] * repeat or site.backends:
        backend.health = 503 if notice else 200
        await sleep(notice)
        backend.health = 200
        await backend.restart(down, kill)
        await sleep(gap)


async def upset(site: Site, seconds: float = 0, count: int | None = None, down: float = 0, **state: object) -> None:
    """Restarts `count` backends (default: all) if `down` is set, then changes their attributes for a while."""
    backends = site.backends[:count]
    normal = {key: getattr(backends[0], key) for key in state}
    await asyncio.gather(*(backend.restart(down) for backend in backends if down))
    for values, pause in ((state, seconds), (normal, 0)):
        for backend in backends:
            vars(backend).update(values)
        await sleep(pause)


async def freeze(site: Site, seconds: float, down: float = 0) -> None:
    await upset(site, count=1, down=down)
    site.backends[0].awake.clear()
    await sleep(seconds)
    site.backends[0].awake.set()


async def vanish(site: Site) -> None:
    for verb, seconds in (("add", 12), ("delete", 0)):
        check_call(["nft", f"{verb} element ip lab gone {{ {site.backends[0].address} }}"])
        await sleep(seconds)


async def slow_down(site: Site, seconds: float, by: float, down: float = 0) -> None:
    site.backends[0].workers = asyncio.Semaphore(3)
    await upset(site, seconds, 1, down, latency=LATENCY * by)


async def break_url(site: Site, how: str) -> None:
    """A tenth of the requests go to the broken URL, and most of them during a short burst."""
    site.broken_url = how
    for site.broken_share, seconds in ((0.1, 3), (0.8, 1), (0.1, 5)):
        await sleep(seconds)


async def spike(site: Site) -> None:
    """Synchronous servers with a short backlog can serve 80 requests/s together, and get 140 for a while."""
    for backend in site.backends:
        assert backend.listener
        backend.listener.listen(16)
        backend.close_connections(busy_too=False)
        backend.max_connections, backend.keeps_alive, backend.latency = 10, False, 0.25
    site.rate = 140
    await sleep(4)
    site.rate = RATE


async def move(site: Site, overlap: float) -> None:
    """The name moves from the first half of the backends to the second. The first half stops after `overlap`."""
    half = len(site.backends) // 2
    ZONE[site.name] = (ZONE[site.name][0], site.backends[half:])
    await sleep(overlap)
    for backend in site.backends[:half]:
        backend.stop()


class Incident(NamedTuple):
    name: str
    backends: int
    about: str
    story: Callable[[Site], Awaitable[None]]  # Load starts before the story.
    aftermath: float = 4  # Seconds of load after the story.
    modes: tuple[str, ...] = ("http",)
    ttl: int = 0  # If set, the proxies know the backends only by a DNS name with this TTL.
    state: State = "none"  # With "backup", the last backend is the backup.


def brief_incidents(name: str, backends: int, setup: str, state: State) -> list[Incident]:
    """Trouble at the first backend that must neither move a session nor activate a backup."""
    return [
        Incident(f"{name}-blip", backends, f"{setup}; 500 for 1 s", lambda s: upset(s, 1, 1, status=500), state=state),
        Incident(f"{name}-500", backends, f"{setup}; 500 for 9 s", lambda s: upset(s, 9, 1, status=500), state=state),
        # At this pace, no two consecutive health checks fail, so no proxy marks the backend down.
        Incident(f"{name}-restart", backends, f"{setup}; three restarts of 0.8 s", lambda s: roll(s, down=0.8, gap=3.7, repeat=3),
                 2, ("http",) if state == "cookie" else BOTH, state=state),
    ]


INCIDENTS = [
    Incident("calm", 2, "control: nothing happens", lambda s: upset(s, 1)),
    Incident("roll-quick", 2, "graceful restarts, 1 s apart", lambda s: roll(s, down=2, gap=1), 6, BOTH),
    Incident("roll-six", 6, "graceful restarts, 0.5 s apart", lambda s: roll(s, down=2, gap=0.5)),
    Incident("roll-kill", 3, "kill -9 and restart, 1 s apart", lambda s: roll(s, down=2, gap=1, kill=True), 4, BOTH),
    Incident("roll-slow", 2, "graceful restarts, 10 s apart", lambda s: roll(s, down=2, gap=10), 0),
    Incident("roll-long-boot", 2, "restarts that take 12 s, 4 s apart", lambda s: roll(s, down=12, gap=4), 0),
    Incident("roll-drain", 2, "the check fails 8 s before each stop", lambda s: roll(s, down=2, gap=4, notice=8), 0),
    Incident("half-restart", 6, "three restart at once for 3 s", lambda s: upset(s, count=3, down=3), 1, BOTH),
    Incident("all-restart", 3, "all restart at once for 2 s", lambda s: upset(s, down=2), 10, BOTH),
    Incident("only-blip", 1, "it restarts for 0.3 s", lambda s: upset(s, down=0.3), 2),
    Incident("only-restart", 1, "it restarts for 2 s", lambda s: upset(s, down=2), 4, BOTH),
    Incident("only-long", 1, "it is down for 10 s", lambda s: upset(s, down=10), 8),
    Incident("unready-503", 3, "503 for 5 s after a restart", lambda s: upset(s, 5, 1, down=1, status=503, health=503)),
    Incident("unready-hang", 3, "no response for 6 s after a restart", lambda s: freeze(s, 6, down=1)),
    Incident("cold", 3, "20 times slower for 5 s after a restart", lambda s: slow_down(s, 5, by=20, down=1)),
    Incident("vanish", 3, "one host drops all packets for 12 s", vanish, 4, BOTH),
    Incident("frozen", 3, "one process is stopped for 15 s", lambda s: freeze(s, 15), 2, BOTH),
    Incident("flap", 2, "one is killed every 3 s", lambda s: roll(s, down=1.5, gap=1.5, kill=True, repeat=4), 1),
    Incident("one-500", 3, "one returns 500 but passes its check", lambda s: upset(s, 12, 1, status=500), 1),
    Incident("one-503", 3, "one returns 503 and fails its check", lambda s: upset(s, 12, 1, status=503, health=503), 1),
    Incident("one-slow", 3, "one is ten times slower", lambda s: slow_down(s, 12, by=10), 2),
    Incident("idle-close", 6, "idle connections close after 1 s", lambda s: upset(s, 15, idle_timeout=1), 0),
    Incident("recycle", 2, "idle connections close every 10 requests", lambda s: upset(s, 15, recycle_after=10), 0),
    Incident("db-500", 3, "all return 500 for 5 s but pass the check", lambda s: upset(s, 5, status=500)),
    Incident("db-check", 3, "all fail the check for 5 s but serve pages", lambda s: upset(s, 5, health=503), 6),
    Incident("db-down", 3, "pages and checks return 503 for 10 s", lambda s: upset(s, 10, status=503, health=503), 8),
    Incident("db-slow", 3, "pages and checks take 1.4 s for 12 s", lambda s: upset(s, 12, latency=1.4), 7),
    *(Incident(f"url-{how}", 3, f"one URL is broken: {how}", partial(break_url, how=how))
      for how in ("500", "503", "crash", "slow")),
    Incident("spike", 2, "a spike of 4 s fills the listen backlogs", spike, 12),
    Incident("dns-switch", 4, "blue/green by DNS; blue stops after the TTL", lambda s: move(s, overlap=6), 5, ttl=5),
    Incident("dns-replace", 2, "a container's address changes; long TTL", lambda s: move(s, overlap=0), 15, ttl=600),
    *brief_incidents("cookie", 3, "sticky by cookie", "cookie"),
    *brief_incidents("client", 3, "sticky by address", "client"),
    *brief_incidents("backup", 2, "a primary and a backup", "backup"),
]
