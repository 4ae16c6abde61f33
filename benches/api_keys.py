#!/usr/bin/env python3
"""Measures a file of a million API keys.

load  The time and the peak memory of a startup, and of two edits that each revoke a key. The second
      edit has an invalid line. An edit is measured in CPU time, because the node first waits for
      the file to settle.
cpu   wrk sends one key, and then all keys in turn, so that lookups miss the CPU's caches. One node
      verifies the keys, and the other has no `auth`. The result is the median of the per-round
      ratios of CPU time per request, including the kernel, with their range.

The script needs Linux, Python 3.11, and the Debian packages iproute2, nginx and wrk.
"""

import contextlib
import functools
import hashlib
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

from harness.bench import Bench, Row, main, ratio, require, rules
from harness.node import TIMEOUT_SECONDS, Node, free_port

KEYS = 1_000_000
KEY_FORMAT = "tg_%048d"
AUTH = "auth: { api_keys: { file: keys.csv, header: X-Api-Key } }"
# The step is a prime, so the sequence visits every key, and consecutive keys are far apart.
SCRIPT = """
local index = os.time()
request = function()
  index = (index + 7919) % {count}
  return string.format("GET / HTTP/1.1\\r\\nHost: bench\\r\\nX-Api-Key: {key}\\r\\n\\r\\n", index)
end
"""


@functools.cache
def key_rows() -> list[str]:
    hashes = (hashlib.sha256((KEY_FORMAT % index).encode()).hexdigest() for index in range(KEYS))
    return [f"customer-{index},{sha256},pro,\n" for index, sha256 in enumerate(hashes)]


def write_keys(bench: Bench, rows: list[str]) -> None:
    draft = bench.write("next.csv", "user,sha256,plan,expires\n" + "".join(rows))
    draft.replace(bench.directory / "keys.csv")


def status(port: int, index: int) -> int:
    with contextlib.closing(HTTPConnection("127.0.0.1", port, TIMEOUT_SECONDS)) as connection:
        connection.request("GET", "/", headers={"X-Api-Key": KEY_FORMAT % index})
        return connection.getresponse().status


def peak_memory(node: Node, step: str) -> Row:
    """Reports the peak since the previous call, including the work that follows a load."""
    node.wait_until(lambda: node.measure(lambda: time.sleep(1.2)).cpu < 0.05)
    result = f"{node.megabytes('VmHWM'):.0f} MB ({node.megabytes('VmRSS'):.0f} MB afterwards)"
    Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    return Row(f"{step}, peak memory", result, "At most 200 MB")


def measure_load(bench: Bench) -> Iterator[Row]:
    write_keys(bench, key_rows())
    port, backend, start = free_port(), bench.start_backend(), time.monotonic()
    node = bench.start_node("node", rules(port, backend, AUTH))
    result = f"{time.monotonic() - start:.2f} s ({node.cpu_seconds():.2f} s of CPU time)"
    yield Row("Startup", result, "At most 3 s")
    yield peak_memory(node, "Startup")
    for index, (step, suffix) in enumerate([("Valid edit", ""), ("Invalid edit", "invalid\n")]):
        require(status(port, index) == 200, "a listed key is rejected")
        write_keys(bench, [*key_rows()[index + 1 :], suffix])
        edit = node.measure(lambda: node.wait_until(lambda: status(port, index) == 401))
        yield Row(f"{step}, CPU time", f"{edit.cpu:.2f} s", "At most 3 s")
        yield peak_memory(node, step)


def measure_cpu(bench: Bench) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    write_keys(bench, key_rows())
    backend, keys_port, plain_port = bench.start_backend(), free_port(), free_port()
    proxies = {
        keys_port: bench.start_node("keys", rules(keys_port, backend, AUTH)),
        plain_port: bench.start_node("plain", rules(plain_port, backend)),
    }
    for name, count in ("one key", 1), ("rotating keys", KEYS):
        script = str(bench.write("keys.lua", SCRIPT.format(count=count, key=KEY_FORMAT)))
        verified, plain = bench.compare(proxies, lambda port: bench.run_wrk(port, "-s", script))
        yield Row(f"CPU per request with {name}, × no auth", ratio(verified, plain), "At most 1.05")


if __name__ == "__main__":
    main(__doc__, {"load": measure_load, "cpu": measure_cpu}, rounds=15)
