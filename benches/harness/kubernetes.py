"""Serves EndpointSlices like a Kubernetes API server, so that a script controls their timing."""

import contextlib
import json
import threading
import time
from collections.abc import Iterable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

Json = dict[str, object]


class Api(ThreadingHTTPServer):
    """The slices of the Service shop/web. A resource version is a count of events."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.slices: dict[int, Json] = {}
        self.events: list[bytes] = []
        self.changed = threading.Condition()

    def put(self, number: int, port: int, ips: Iterable[str], terminating: bool = False) -> None:
        """Creates or replaces a slice, and reports it to all watches."""
        conditions = {"ready": not terminating, "serving": True, "terminating": terminating}
        with self.changed:
            kind = "MODIFIED" if number in self.slices else "ADDED"
            self.slices[number] = {
                "kind": "EndpointSlice",
                "apiVersion": "discovery.k8s.io/v1",
                "metadata": {"name": f"web-{number}", "resourceVersion": str(len(self.events) + 1)},
                "addressType": "IPv4",
                "ports": [{"name": "http", "protocol": "TCP", "port": port}],
                "endpoints": [endpoint(ip, conditions) for ip in ips],
            }
            self.events.append(json.dumps({"type": kind, "object": self.slices[number]}).encode())
            self.changed.notify_all()


class Handler(BaseHTTPRequestHandler):
    server: Api
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        query = parse_qs(urlsplit(self.path).query)
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            if "watch" in query:
                self.send_events(int(query["resourceVersion"][0]), int(query["timeoutSeconds"][0]))
            else:
                self.send_list()

    def send_list(self) -> None:
        with self.server.changed:
            body = {
                "kind": "EndpointSliceList",
                "metadata": {"resourceVersion": str(len(self.server.events))},
                "items": list(self.server.slices.values()),
            }
        self.wfile.write(json.dumps(body).encode())

    def send_events(self, version: int, seconds: int) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            with self.server.changed:
                if len(self.server.events) <= version:
                    self.server.changed.wait(deadline - time.monotonic())
                    continue
            self.wfile.write(self.server.events[version] + b"\n")
            version += 1


def endpoint(ip: str, conditions: dict[str, bool]) -> Json:
    """Includes the fields that tidegate skips, because they also cost parsing time."""
    return {
        "addresses": [ip],
        "conditions": conditions,
        "targetRef": {"kind": "Pod", "namespace": "shop", "name": f"web-{ip}", "uid": "0" * 36},
        "nodeName": "worker-1",
        "zone": f"eu-{int(ip[-1]) % 3}",
    }


@contextlib.contextmanager
def run_api() -> Iterator[Api]:
    with Api() as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        try:
            yield api
        finally:
            api.shutdown()
