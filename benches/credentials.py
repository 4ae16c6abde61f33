#!/usr/bin/env python3
"""Measures a credential store on three nodes. Each case is a number of keys, with one user per key.

A change is timed from the connection to the response, which confirms three disks. Startup and
catch-up are timed until the node is ready: first after a kill, and then without its database file.
The results per key should be similar at all sizes.

The script needs Linux and Python 3.10. TMPDIR selects the disk.
"""

import functools
import hashlib
import json
import statistics
import time
from collections.abc import Iterator

from harness.bench import Bench, Row, main, require
from harness.node import Node, free_port, run_node

SIZES = [10_000, 100_000, 1_000_000]
BATCH_KEYS = 1000
NODES = 3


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


if __name__ == "__main__":
    main(__doc__, {str(size): functools.partial(measure, size) for size in SIZES}, rounds=100)
