#!/usr/bin/env python3
"""Measures a credential store on three nodes. Each case is a number of keys, with one user per key.

A change is timed from the connection to the response, which confirms three disks. Startup and
catch-up are timed until the node is ready: first after a kill, and then without its database file.
The results per key should be similar at all sizes.

The backup cases use one request of each key's quota, and then back up the nodes under load. They
fail if a request or a sign-up fails, or if a sampled key has another quota after a restore.

The script needs Linux and Python 3.11. TMPDIR selects the disk.
"""

import contextlib
import functools
import hashlib
import http.client
import itertools
import json
import socket
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.bench import Bench, Row, main, output, require
from harness.node import TIMEOUT_SECONDS, Node, free_port, run_node

SIZES = [10_000, 100_000, 1_000_000]
BATCH_KEYS = 1000
NODES = 3
SAMPLED_KEYS = 1000
CONNECTIONS = 16
PIPELINED_REQUESTS = 100


def config(index: int) -> str:
    return (
        f'state_dir: state{index}\nrules: [{{ listen: "127.0.0.1:{free_port()}", protocol: http, '
        "auth: { api_keys: { store: bench } }, routes: [{ respond: 200 }] }]\n"
    )


def change(node: Node, operation: str, body: object) -> float:
    """Makes a change on all nodes, and returns its duration in seconds."""
    path, text = f"/api/v1/api-keys{operation}?store=bench&min_copies={NODES}", json.dumps(body)
    return node.measure(lambda: node.request("POST", path, text)).elapsed


def import_batch(node: Node, first: int) -> float:
    users = (f"customer-{index}" for index in range(first, first + BATCH_KEYS))
    keys = [
        {"user": user, "sha256": hashlib.sha256(user.encode()).hexdigest(), "claims": {"plan": "a"}}
        for user in users
    ]
    return change(node, "/import", {"keys": keys})


def kill(node: Node) -> None:
    node.process.kill()
    node.process.wait()


def measure(size: int, bench: Bench) -> Iterator[Row]:
    def duration(name: str, seconds: float) -> Row:
        return Row(f"{size:,} keys, {name}", f"{seconds:.2f} s ({seconds / size * 1e6:.1f} µs/key)")

    def space(name: str, megabytes: float) -> Row:
        result = f"{megabytes:.0f} MB ({megabytes / size * 1e6:.0f} bytes/key)"
        return Row(f"{size:,} keys, {name}", result)

    first, _, last = bench.start_cluster([config(index) for index in range(NODES)])
    empty, file = last.megabytes("RssAnon"), bench.directory / "state2/credentials.redb"
    batches = range(0, size, BATCH_KEYS)
    yield duration("import", sum(import_batch(first, start) for start in batches))
    yield space("file", file.stat().st_blocks * 512 / 1e6)

    for name, operation, fields in [
        ("sign-up", "", {"claims": {"plan": "a"}}),
        ("plan change", "/set", {"claims": {"plan": "b"}}),
        ("revocation", "/revoke", {}),
    ]:
        bodies = ({"user": f"new-{index}", **fields} for index in range(bench.rounds))
        times = [change(first, operation, body) * 1000 for body in bodies]
        result = f"{statistics.median(times):.1f} ms (at most {max(times):.1f} ms)"
        yield Row(f"{size:,} keys, {name}", result, "Under 100 ms")

    kill(last)
    for name in "startup", "catch-up":
        start = time.monotonic()
        with run_node(bench.binary, bench.directory / "n2.yaml", last.admin_port) as node:
            yield duration(name, time.monotonic() - start)
            require(node.metric("tidegate_credential_keys") == size, "a ready node lacks keys")
            yield space(f"memory after {name}", node.megabytes("RssAnon") - empty)
        file.unlink()


def quota_config(index: int, port: int, size: int) -> str:
    limit = f"key: user, window: 30d, max_keys: {4 * size}"
    return f"""state_dir: state{index}
rules:
  - name: api
    listen: "127.0.0.1:{port}"
    protocol: http
    auth: {{ api_keys: {{ store: bench }} }}
    routes:
      - name: load
        match: {{ path: /load }}
        respond: 200
        rate_limit: {{ {limit}, limit: 1000000 }}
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


def measure_backup(size: int, bench: Bench) -> Iterator[Row]:
    ports = [free_port() for _ in range(NODES)]
    configs = [quota_config(index, port, size) for index, port in enumerate(ports)]
    nodes = bench.start_cluster(configs)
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
    cases = {str(size): functools.partial(measure, size) for size in SIZES}
    cases |= {f"backup-{size}": functools.partial(measure_backup, size) for size in SIZES}
    main(__doc__, cases, rounds=100)
