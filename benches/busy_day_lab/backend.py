"""A simulated backend. Like PHP-FPM or gunicorn, it finishes a request whose client has left."""

import contextlib
import heapq
import socket
from functools import partial
from time import monotonic

from .messages import header, receive
from .model import BackendSpec
from .reactor import Reactor


class Backend:
    """Assigns each request to a slot on arrival, so that a late timer does not cost capacity."""

    def __init__(self, reactor: Reactor, port: int, spec: BackendSpec) -> None:
        self.reactor, self.port, self.spec = reactor, port, spec
        self.free_at = [0.0] * spec.slots
        self.in_flight = self.peak = 0

    def listen(self) -> None:
        listener = socket.create_server(("127.0.0.1", self.port), backlog=511)
        self.reactor.watch(listener, partial(self.accept, listener))

    def accept(self, listener: socket.socket) -> None:
        connection = listener.accept()[0]
        self.reactor.watch(connection, partial(self.read, connection))

    def read(self, connection: socket.socket) -> None:
        """A request is small enough to arrive in one piece."""
        if not (head := receive(connection).decode().lower()):
            # A pending response keeps the socket open until it is sent.
            self.reactor.unwatch(connection)
            return
        end = max(monotonic(), self.free_at[0]) + float(header(head, "x-work")) * self.spec.slowness
        heapq.heapreplace(self.free_at, end)
        self.in_flight += 1
        self.peak = max(self.peak, self.in_flight)
        self.reactor.call_at(end, partial(self.respond, connection, head))

    def respond(self, connection: socket.socket, head: str) -> None:
        """A stream consists of one late byte, and needs no slot."""
        self.in_flight -= 1
        streams_for = float(header(head, "x-stream"))
        if header(head, "upgrade"):
            start = "101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket"
        else:
            start = f"200 OK\r\nContent-Length: {1 if streams_for else 0}"
        send(connection, f"HTTP/1.1 {start}\r\nX-Backend: {self.port}\r\n\r\n")
        if streams_for:
            self.reactor.call_at(monotonic() + streams_for, partial(send, connection, "."))


def send(connection: socket.socket, text: str) -> None:
    with contextlib.suppress(OSError):
        connection.send(text.encode())
