#!/usr/bin/env python3
"""Measures a file of 500,000 seeded random networks, of which 20% are IPv6.

load  The time from starting a node until it is ready, and from replacing the file until a request
      gets the new decision. The second includes up to 1 s in which the node waits for the file to
      settle. The list is in `access.deny` of 100 routes.
cpu   wrk sends requests from random addresses through `X-Forwarded-For`, so that lookups miss the
      CPU's caches. One node denies the listed networks, and the other has no access list. The
      result is the median of the per-round ratios of CPU time per request, with their range.

The script needs Linux, Python 3.11, and the Debian packages iproute2, nginx and wrk.
"""

import contextlib
import random
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from ipaddress import IPv4Address, IPv6Address

from harness.bench import Bench, Row, main, ratio, require, rules
from harness.node import TIMEOUT_SECONDS, free_port

NETWORKS = 500_000
ROUTES = 100
TRUSTED = "trusted_proxies: [127.0.0.1]\n"
DEFINITION = "networks: { blocked: { file: blocked.txt } }\n"
DENY = "access: { deny: [blocked] }"
# No listed network has an odd third byte, so all these clients are admitted.
RANDOM_CLIENTS = """
request = function()
  local r = math.random
  local client = string.format("%d.%d.%d.1", r(1, 126), r(0, 255), r(0, 127) * 2 + 1)
  return wrk.format(nil, nil, { ["X-Forwarded-For"] = client })
end
"""


def network_lines() -> str:
    generator = random.Random(1)
    lines = []
    for index, block in enumerate(generator.sample(range(1 << 15, 127 << 15), NETWORKS)):
        if index % 5:
            lines.append(f"{IPv4Address(block << 9)}/{generator.randint(24, 32)}\n")
        else:
            address = IPv6Address(0x2001 << 112 | block << 80)
            lines.append(f"{address}/{generator.randint(48, 64)}\n")
    return "".join(lines)


def status(port: int, client: str) -> int:
    with contextlib.closing(HTTPConnection("127.0.0.1", port, TIMEOUT_SECONDS)) as connection:
        connection.request("GET", "/0", headers={"X-Forwarded-For": client})
        return connection.getresponse().status


def measure_load(bench: Bench) -> Iterator[Row]:
    lines, port = network_lines(), free_port()
    file = bench.write("blocked.txt", lines)
    routes = (f"{{ match: {{ path: /{n} }}, {DENY}, respond: 200 }}" for n in range(ROUTES))
    sections = TRUSTED + DEFINITION + rules(port, free_port(), f"routes: [{', '.join(routes)}]")
    start = time.monotonic()
    node = bench.start_node("node", sections)
    yield Row("Startup", f"{time.monotonic() - start:.2f} s", "At most 2 s")
    yield Row("Resident memory", f"{node.megabytes('VmRSS'):.0f} MB", "")
    require(status(port, lines.partition("/")[0]) == 403, "a listed client is admitted")
    require(status(port, "192.0.2.1") == 200, "an unlisted client is rejected")
    bench.write("next.txt", lines + "192.0.2.1\n").replace(file)
    edit = node.measure(lambda: node.wait_until(lambda: status(port, "192.0.2.1") == 403))
    yield Row("An edit takes effect", f"{edit.elapsed:.2f} s", "At most 3 s")


def measure_cpu(bench: Bench) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    bench.write("blocked.txt", network_lines())
    script, backend = str(bench.write("clients.lua", RANDOM_CLIENTS)), bench.start_backend()
    list_port, plain_port = free_port(), free_port()
    proxies = {
        list_port: bench.start_node("list", TRUSTED + DEFINITION + rules(list_port, backend, DENY)),
        plain_port: bench.start_node("plain", TRUSTED + rules(plain_port, backend)),
    }
    listed, plain = bench.compare(proxies, lambda port: bench.run_wrk(port, "-s", script))
    yield Row("CPU per request, × no list", ratio(listed, plain), "At most 1.05")


if __name__ == "__main__":
    main(__doc__, {"load": measure_load, "cpu": measure_cpu})
