"""A backend that takes a fixed time per request: `slow_backend.py MILLISECONDS HOST:PORT...`.

It sleeps in one thread per connection, because the timers of nginx are only accurate to 1 ms.
"""

import socketserver
import sys
import threading
import time

RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class Handler(socketserver.StreamRequestHandler):
    """Responds to requests without a body."""

    seconds = 0.0

    def handle(self) -> None:
        for line in self.rfile:
            if line == b"\r\n":
                time.sleep(self.seconds)
                self.wfile.write(RESPONSE)


class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 256


def main() -> None:
    milliseconds, *addresses = sys.argv[1:]
    Handler.seconds = float(milliseconds) / 1000
    for address in addresses:
        host, port = address.split(":")
        threading.Thread(target=Server((host, int(port)), Handler).serve_forever).start()


if __name__ == "__main__":
    main()
