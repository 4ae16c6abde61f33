"""Runs the W3C Trace Context harness against tidegate.

Usage: conformance.py TIDEGATE_BINARY TRACE_CONTEXT_CHECKOUT

The harness expects a service that calls it back. This script is that service: it sends each callback
through tidegate with the headers that it received, so only tidegate interprets them.
"""

import json
import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


PROXY_PORT, HARNESS_PORT = free_port(), free_port()
CONFIG = f"""
admin: {{ listen: "127.0.0.1:{free_port()}" }}
log: {{ level: error }}
state_dir: none
tracing: {{ endpoint: "http://127.0.0.1:{HARNESS_PORT}", sample: {os.environ.get("SAMPLE", "100%")} }}
rules:
  - listen: "127.0.0.1:{PROXY_PORT}"
    protocol: http
    backends: ["127.0.0.1:{HARNESS_PORT}"]
    health_check: {{ type: none }}
"""


class Relay(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        for callback in json.loads(self.rfile.read(int(self.headers["Content-Length"]))):
            body = json.dumps(callback["arguments"]).encode()
            with closing(HTTPConnection("127.0.0.1", PROXY_PORT)) as proxy:
                proxy.putrequest("POST", urlsplit(callback["url"]).path, skip_host=True)
                for name, value in self.headers.items():
                    proxy.putheader(name, str(len(body)) if name == "Content-Length" else value)
                proxy.endheaders(body)
                proxy.getresponse().read()
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(b"null")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def main(binary: str, checkout: str) -> int:
    relay = ThreadingHTTPServer(("127.0.0.1", 0), Relay)
    threading.Thread(target=relay.serve_forever, daemon=True).start()
    with subprocess.Popen([binary, "run", "--config", "-"], stdin=subprocess.PIPE) as node:
        try:
            assert node.stdin
            node.stdin.write(CONFIG.encode())
            node.stdin.close()
            while node.poll() is None and not is_listening(PROXY_PORT):
                time.sleep(0.05)
            return subprocess.call(
                [sys.executable, f"{checkout}/test/test.py", f"http://127.0.0.1:{relay.server_port}"],
                env=os.environ | {"HARNESS_PORT": str(HARNESS_PORT), "SPEC_LEVEL": "2"},
            )
        finally:
            node.terminate()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
