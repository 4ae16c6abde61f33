#!/usr/bin/env python3
"""Backs up three nodes while they serve requests and sign-ups, and restores the backup on one node.

Each case is a number of API keys. Every key has used one of its two requests before the backup. The
script fails if a request fails during the backup, or if a sampled key has another quota after the
restore.

The script needs Linux and Python 3.10. TMPDIR selects the disk.
"""

import contextlib
import functools
import http.client
import itertools
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from credentials import BATCH_KEYS, NODES, change, import_batch, kill
from harness.bench import Bench, Row, main, output, require
from harness.node import TIMEOUT_SECONDS, Node, free_port, run_node

SIZES = [20_000, 100_000, 1_000_000]
SAMPLED_KEYS = 2000
CONNECTIONS = 16
PIPELINED_REQUESTS = 100


def config(index: int, port: int, size: int) -> str:
    limit = f"key: user, window: 30d, max_keys: {4 * size}"
    return f"""state_dir: state{index}
rules:
  - name: api
    listen: "127.0.0.1:{port}"
    protocol: http
    auth: {{ api_keys: {{ store: bench }} }}
    routes:
      - {{ name: load, path: /load, respond: 200, rate_limit: {{ {limit}, limit: 1000000 }} }}
      - {{ name: quota, respond: 200, rate_limit: {{ {limit}, limit: 2 }} }}
"""


def request(port: int, path: str, key: int) -> int:
    connection = http.client.HTTPConnection("127.0.0.1", port, TIMEOUT_SECONDS)
    with contextlib.closing(connection):
        connection.request("GET", path, headers={"Authorization": f"Bearer customer-{key}"})
        return connection.getresponse().status


def use_keys(port: int, first: int) -> None:
    """Sends one request for each key of a batch."""
    head = "GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer customer-{}\r\n"
    heads = (head.format(key) for key in range(first, first + PIPELINED_REQUESTS))
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as connection:
        connection.sendall(("\r\n".join(heads) + "Connection: close\r\n\r\n").encode())
        with connection.makefile("rb") as responses:
            admitted = responses.read().count(b"HTTP/1.1 200")
    require(admitted == PIPELINED_REQUESTS, "the first request of a key has failed")


def back_up_under_load(bench: Bench, node: Node, ports: list[int]) -> list[float]:
    """Returns the latencies of the requests during the backup."""
    admin = f"--admin=http://127.0.0.1:{node.admin_port}"
    token = f"--token-file={bench.directory / 'token'}"
    latencies: list[float] = []
    with ThreadPoolExecutor() as pool:
        archive = bench.directory / "backup"
        backup = pool.submit(output, bench.binary, "backup", archive, admin, token)
        for count, port in enumerate(itertools.cycle(ports)):
            start = time.monotonic()
            status = request(port, "/load", count % BATCH_KEYS)
            latencies.append(time.monotonic() - start)
            require(status == 200, f"a request got {status} during the backup")
            if count % 100 == 0:
                change(node, "", {"user": f"new-{count}"})
            if backup.done():
                break
        backup.result()
    return latencies


def measure(size: int, bench: Bench) -> Iterator[Row]:
    ports = [free_port() for _ in range(NODES)]
    nodes = bench.start_cluster([config(index, port, size) for index, port in enumerate(ports)])
    for first in range(0, size, BATCH_KEYS):
        import_batch(nodes[0], first)
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(use_keys, itertools.cycle(ports), range(0, size, PIPELINED_REQUESTS)))

    start, archive = time.monotonic(), bench.directory / "backup"
    latencies = back_up_under_load(bench, nodes[0], ports)
    result = f"{time.monotonic() - start:.1f} s, {archive.stat().st_size / 1e6:.1f} MB"
    yield Row(f"{size:,} keys, backup", result)
    result = f"{len(latencies):,} succeeded, the slowest in {max(latencies) * 1000:.0f} ms"
    yield Row(f"{size:,} keys, requests", result, "No failure")

    for node in nodes:
        kill(node)
    start, file = time.monotonic(), bench.directory / "restored/lb.yaml"
    file.parent.mkdir()
    output(bench.binary, "restore", archive, "--config", file, "--node-name", "restored")
    with run_node(bench.binary, file, nodes[0].admin_port) as restored:
        yield Row(f"{size:,} keys, restore and startup", f"{time.monotonic() - start:.1f} s")
        require(restored.metric("tidegate_credential_keys") >= size, "the node lacks keys")
        for key in range(0, size, size // SAMPLED_KEYS):
            statuses = [request(ports[0], "/", key) for _ in range(2)]
            require(statuses == [200, 429], f"key {key} got {statuses} after the restore")


if __name__ == "__main__":
    main(__doc__, {str(size): functools.partial(measure, size) for size in SIZES}, rounds=1)
