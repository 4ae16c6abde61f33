"""The configuration, the client and the backend of each case."""

import select
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass

TIMEOUT_SECONDS = 120
ACCESS_LOG = "access.log"

BODY = b"hello from the backend\n"
REQUEST = b"GET / HTTP/1.1\r\nHost: bench\r\nUser-Agent: cost\r\nAccept: */*\r\n\r\n"
RESPONSE = (
    b"HTTP/1.1 200 OK\r\nServer: backend\r\nDate: Thu, 01 Jan 2026 00:00:00 GMT\r\n"
    b"Content-Type: text/plain\r\nContent-Length: %d\r\nConnection: keep-alive\r\n\r\n%b"
) % (len(BODY), BODY)

HTTP = "    protocol: http\n"
AUTO = "    backend_connection_limit: auto\n"
PRODUCTION = f"""\
    rate_limit: {{ requests_per_second: 1000000, burst: 1000000 }}
    retries: {{ on: [connect, refused, 502, 503, 504], attempts: 2 }}
    response_headers: {{ set: {{ strict-transport-security: max-age=63072000 }} }}
access_log: {{ output: ./{ACCESS_LOG}, format: combined }}
"""


def encode_http1(_index: int) -> bytes:
    return REQUEST


def encode_http2(index: int) -> bytes:
    """Encodes `REQUEST` for a connection that has carried `index` requests."""
    headers, settings, window_update = 1, 4, 8
    ack, end_stream, end_headers = 1, 1, 4

    def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
        return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload

    # The first request adds three fields to the HPACK table, and later requests refer to them.
    prefix, fields = b"", b"\xc0\xbf\xbe"
    if index == 0:
        prefix = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings, 0, 0)
        prefix += frame(window_update, 0, 0, struct.pack(">I", 1 << 30))
        fields = b"\x41\x05bench\x7a\x04cost\x53\x03*/*"
    elif index == 1:
        prefix = frame(settings, ack, 0)
    get_root = b"\x82\x86\x84"
    return prefix + frame(headers, end_stream | end_headers, 2 * index + 1, get_root + fields)


@dataclass(frozen=True)
class Case:
    settings: str
    encode_request: Callable[[int], bytes]
    # Whether each request has its own client and backend connection.
    is_short: bool = False

    def config(self, port: int, admin_port: int, backend_port: int) -> str:
        return f"""\
workers: 1
admin: {{ listen: "127.0.0.1:{admin_port}" }}
rules:
  - name: cost
    listen: "127.0.0.1:{port}"
    backends: ["127.0.0.1:{backend_port}"]
    health_check: {{ type: none }}
{self.settings}"""


CASES = {
    "tcp": Case("", encode_http1),
    "tcp-connect": Case("", encode_http1, is_short=True),
    "http1": Case(HTTP, encode_http1),
    "auto": Case(HTTP + AUTO, encode_http1),
    "production": Case(HTTP + PRODUCTION, encode_http1),
    "http2": Case(HTTP, encode_http2),
}


class Backend:
    """Accepts connections and reads requests. The caller decides when to respond."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.settimeout(TIMEOUT_SECONDS)
        self.port: int = self.listener.getsockname()[1]
        self.connections: list[socket.socket] = []

    def accept(self) -> None:
        self.connections.append(configure(self.listener.accept()[0]))

    def close_connection(self, connection: socket.socket) -> None:
        self.connections.remove(connection)
        connection.close()

    def receive_request(self) -> socket.socket:
        """Returns the connection on which the request arrived."""
        while ready := select.select([self.listener, *self.connections], [], [], TIMEOUT_SECONDS)[0]:
            connection = ready[0]
            if connection is self.listener:
                self.accept()
            elif connection.recv(1, socket.MSG_PEEK):
                receive_until(connection, b"\r\n\r\n")
                return connection
            else:
                # The node closes idle connections if the host stalls for a few seconds.
                self.close_connection(connection)
        raise TimeoutError("the backend received no request")

    def close(self) -> None:
        for connection in [self.listener, *self.connections]:
            connection.close()


def configure(connection: socket.socket) -> socket.socket:
    connection.settimeout(TIMEOUT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def receive_until(connection: socket.socket, marker: bytes) -> None:
    received = b""
    while marker not in received:
        chunk = connection.recv(4096)
        if not chunk:
            raise ConnectionError(f"the node closed the connection after sending {received!r}")
        received += chunk
