"""The event loop of the clients and backends. asyncio would need several times the CPU time."""

import heapq
import itertools
import select
import socket
from collections.abc import Callable
from time import monotonic, sleep

TICK = 0.006  # Events are handled in batches, to save CPU time.


class Reactor:
    """Runs callbacks for sockets and timers."""

    def __init__(self) -> None:
        self.epoll, self.sequence = select.epoll(), itertools.count()
        self.readers: dict[int, Callable[[], None]] = {}
        self.timers: list[tuple[float, int, Callable[[], object]]] = []
        self.delays: list[float] = []  # How late each timer ran.

    def watch(self, connection: socket.socket, on_readable: Callable[[], None]) -> None:
        self.readers[connection.fileno()] = on_readable
        self.epoll.register(connection, select.EPOLLIN)

    def unwatch(self, connection: socket.socket) -> None:
        if self.readers.pop(connection.fileno(), None):
            self.epoll.unregister(connection)

    def call_at(self, time: float, callback: Callable[[], object]) -> None:
        heapq.heappush(self.timers, (time, next(self.sequence), callback))

    def run(self, seconds: float) -> None:
        end = monotonic() + seconds
        while (now := monotonic()) < end:
            while events := self.epoll.poll(0):
                for descriptor, _ in events:
                    self.readers[descriptor]()
            while self.timers and self.timers[0][0] <= now:
                due, _, callback = heapq.heappop(self.timers)
                self.delays.append(monotonic() - due)
                callback()
            sleep(TICK)
