"""An OTLP/HTTP collector that only counts spans."""

import contextlib
import gzip
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Collector(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.batch_sizes: list[int] = []

    def spans(self) -> int:
        return sum(self.batch_sizes)


class Handler(BaseHTTPRequestHandler):
    server: Collector
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.wfile.write(
            b"HTTP/1.1 200 OK\r\nContent-Type: application/x-protobuf\r\nContent-Length: 0\r\n\r\n"
        )
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        # Every HTTP span has this key once. Decoding would take CPU time from the load generator.
        self.server.batch_sizes.append(body.count(b"\x13http.request.method"))


@contextlib.contextmanager
def run_collector() -> Iterator[Collector]:
    with Collector() as collector, contextlib.ExitStack() as stack:
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        stack.callback(collector.shutdown)
        yield collector
