"""The clients of one setup."""

import contextlib
import socket
from collections import defaultdict
from functools import partial
from time import monotonic

from .messages import header, receive
from .model import Outcome, Request
from .reactor import Reactor

UPLOAD_STEPS = 20  # A slow client sends its body in this many pieces.
WEBSOCKET_HEADERS = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)


class Clients:
    """Each client has its own address, and connects to the same one of `ports` unless it roams."""

    def __init__(self, reactor: Reactor, ports: list[int]) -> None:
        self.reactor, self.ports = reactor, ports
        self.idle: defaultdict[int, list[socket.socket]] = defaultdict(list)
        self.outcomes: list[Outcome] = []

    def send(self, request: Request) -> None:
        Exchange(self, request).send()

    def connect(self, request: Request) -> socket.socket:
        client = request.client
        while self.idle[client]:
            connection = self.idle[client].pop()
            try:
                receive(connection)
                connection.close()
            except BlockingIOError:  # The connection is still open.
                return connection
        connection = socket.socket()
        # The default buffer could grow to hold a complete download.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        connection.bind((f"127.255.{client // 250}.{1 + client % 250}", 0))
        node = request.key if request.flow.roams else client
        connection.connect(("127.0.0.1", self.ports[node % len(self.ports)]))
        connection.setblocking(False)
        return connection


class Exchange:
    """Sends one request, and records its outcome."""

    def __init__(self, clients: Clients, request: Request) -> None:
        self.clients, self.reactor = clients, clients.reactor
        self.request, self.flow = request, request.flow
        self.start, self.connection = monotonic(), clients.connect(request)
        self.head, self.head_at, self.unread, self.is_done = "", 0.0, 0, False

    def send(self) -> None:
        method = "POST" if self.flow.upload else "GET"
        upgrade = WEBSOCKET_HEADERS if self.flow.is_websocket else ""
        self.connection.send(
            f"{method} /{self.flow.name}/{self.request.key} HTTP/1.1\r\nHost: app.test\r\n"
            f"User-Agent: {self.flow.name}\r\nX-Work: {self.request.work:.4f}\r\n"
            f"X-Stream: {self.flow.streams_for}\r\n{upgrade}"
            f"X-Size: {self.flow.download}\r\nContent-Length: {self.flow.upload}\r\n\r\n".encode()
        )
        self.reactor.call_at(self.start + self.flow.deadline, partial(self.finish, "timeout"))
        self.upload(self.flow.upload)
        self.resume()

    def upload(self, unsent: int) -> None:
        if unsent and not self.is_done:
            with contextlib.suppress(OSError):
                unsent -= self.connection.send(bytes(min(unsent, self.flow.upload // UPLOAD_STEPS)))
            pause = self.flow.transfer_time / (UPLOAD_STEPS - 1)
            self.reactor.call_at(monotonic() + pause, partial(self.upload, unsent))

    def resume(self) -> None:
        if not self.is_done:
            self.reactor.watch(self.connection, self.read)

    def read(self) -> None:
        if not (data := receive(self.connection)):
            return self.finish("closed")
        if not self.head:
            head, _, data = data.partition(b"\r\n\r\n")
            self.head, self.head_at = head.decode().lower(), monotonic()
            is_tunnel = self.head.split()[1] == "101"
            self.unread = 1 if is_tunnel else int(header(self.head, "content-length") or 0)
        self.unread -= len(data)
        if not self.unread:
            self.finish(self.head.split()[1].replace("101", "200"))
        elif self.flow.download:
            due = self.head_at + self.flow.transfer_time * (1 - self.unread / self.flow.download)
            self.reactor.unwatch(self.connection)
            self.reactor.call_at(max(due, monotonic()), self.resume)

    def finish(self, status: str) -> None:
        if self.is_done:
            return
        self.is_done, latency = True, monotonic() - self.start
        status = "timeout" if latency > self.flow.deadline else status
        backend = header(self.head, "x-backend")
        self.clients.outcomes.append(Outcome(self.request, status, latency, backend))
        self.reactor.unwatch(self.connection)
        if status == "200" and self.flow.keeps_alive and header(self.head, "connection") != "close":
            self.clients.idle[self.request.client].append(self.connection)
        else:
            self.connection.close()
