"""An HTTP client that records when each request was sent and its response received."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from time import monotonic


@dataclass(frozen=True)
class Response:
    sent: float
    received: float
    status: int = 0  # 0 if the connection failed
    head: str = ""
    body: str = ""

    def number(self, pattern: str) -> int:
        match = re.search(pattern + r"(\d+)", self.head)
        return int(match[1]) if match else 0

    @property
    def retry_after(self) -> int:
        return self.number("retry-after: ")

    @property
    def remaining(self) -> int:
        return self.number("ratelimit: .*;r=")


class Connection(asyncio.BufferedProtocol):
    """A minimal HTTP/1.1 client, which leaves more CPU to the fleets than asyncio's streams."""

    buffer = memoryview(bytearray(1 << 16))
    response: asyncio.Future[Response] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def send(self, request: str) -> Awaitable[Response]:
        self.response, self.data, self.sent = asyncio.Future(), b"", monotonic()
        self.timeout = asyncio.get_running_loop().call_later(10, self.transport.close)
        self.transport.write(request.encode())
        return self.response

    def get_buffer(self, sizehint: int) -> memoryview:
        return self.buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.data += self.buffer[:nbytes]
        head, separator, body = self.data.partition(b"\r\n\r\n")
        text = head.decode().lower()
        length = re.search(r"content-length: (\d+)", text)
        if separator and len(body) >= (int(length[1]) if length else 0):
            self.finish(int(text[9:12]), text, body.decode())
            if "connection: close" in text:
                self.transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.finish(0, "", "")

    def finish(self, status: int, head: str, body: str) -> None:
        if self.response and not self.response.done():
            self.timeout.cancel()
            self.response.set_result(Response(self.sent, monotonic(), status, head, body))


@dataclass
class Endpoint:
    """A pool of up to 32 keep-alive connections to one address."""

    host: str
    port: int
    idle: list[Connection] = field(default_factory=list)
    slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(32))

    async def connection(self) -> Connection:
        while self.idle:
            if not (connection := self.idle.pop()).transport.is_closing():
                return connection
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(Connection, self.host, self.port))[1]

    async def get(self, path: str, header: str = "X-Key: none") -> Response:
        async with self.slots:
            try:
                connection = await self.connection()
            except OSError:
                return Response(monotonic(), monotonic())
            request = f"GET {path} HTTP/1.1\r\nHost: {self.host}\r\n{header}\r\n\r\n"
            response = await connection.send(request)
            self.idle.append(connection)
            return response

    async def serves(self, path: str) -> bool:
        return (await self.get(path)).status == 200

    def close(self) -> None:
        while self.idle:
            self.idle.pop().transport.close()


async def wait_for(what: str, condition: Callable[[], Awaitable[bool]]) -> None:
    deadline = monotonic() + 60
    while not await condition():
        if monotonic() > deadline:
            raise TimeoutError(f"waited 60 s for {what}")
        await asyncio.sleep(0.1)
