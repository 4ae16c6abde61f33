"""Measures a tidegate cluster while a large number of clients each exceed their limit."""

import asyncio
from pathlib import Path
from time import monotonic

from .fleet import REPORT_SECONDS
from .lab import open_lab
from .model import Limit, Row
from .products import Tidegate, count_queries, metric_sum
from .wrk import Wrk

# Three nodes each have a lease of two tokens. The bucket gains no token during a run.
FLOOD = Limit("flood", 12, 86_400, 12, headers=False)
CONNECTIONS_PER_NODE, TIMEOUT_SECONDS = 32, 900

# wrk can only run for a fixed time, so the script stops it after a fixed number of requests.
WRK_SCRIPT = """
local template, clients, total, offset
-- wrk calls request() once to validate the script, and does not send that request.
local sent, received, admitted, rejected = -1, 0, 0, 0
function init(args)
  template = wrk.format(nil, nil, {["X-Key"] = "client %d"})
  clients, total, offset = tonumber(args[1]), tonumber(args[2]), tonumber(args[3])
end
function request()
  -- An empty request leaves its connection idle.
  if sent == total then return "" end
  sent = sent + 1
  return template:format((offset + sent) % clients)
end
function response(status)
  received = received + 1
  if status == 200 then admitted = admitted + 1 end
  if status == 429 then rejected = rejected + 1 end
  if received == total then
    print("result", admitted, rejected)
    os.exit(0)
  end
end
"""


async def flood(binary: Path, size: int, clients: int) -> list[Row]:
    """Each client sends the same number of requests to every node, and more than its limit."""
    requests_per_node = clients * (FLOOD.burst // size + 1)
    with open_lab(binary) as lab:
        fleet = Tidegate(lab, size)
        fleet.limits = [FLOOD]
        await fleet.start()
        await fleet.settle()
        idle_mb = largest_node_mb(fleet, "VmRSS")
        cpu_before, start = fleet.cpu_seconds(), monotonic()
        admitted, rejected = await send_requests(fleet, clients, requests_per_node)
        seconds = monotonic() - start
        await asyncio.sleep(REPORT_SECONDS)
        cpu = fleet.cpu_seconds() - cpu_before
        # The cluster had no earlier traffic, so its counters cover only the flood.
        queries, fallbacks = await count_queries(fleet)
        metrics = await fleet.metrics()
        peak_mb = largest_node_mb(fleet, "VmHWM")
    sent = size * requests_per_node
    row: Row = {
        "clients": clients,
        "limit": str(FLOOD),
        "sent": sent,
        "ideal": clients * FLOOD.burst,
        "admitted": admitted,
        "errors": sent - admitted - rejected,
        "seconds": round(seconds, 1),
        "CPU µs": round(1e6 * cpu / sent, 1),
        "idle MB": idle_mb,
        "peak MB": peak_mb,
        "queried %": round(100 * queries / sent, 1),
        "fallbacks": fallbacks,
        "throttled": round(metric_sum(metrics, "gossip_throttled_total")),
        "untracked": round(metric_sum(metrics, "limit_untracked_total")),
    }
    return [row]


async def send_requests(fleet: Tidegate, clients: int, requests_per_node: int) -> tuple[int, int]:
    """Returns the numbers of admitted and rejected requests.

    The clients take turns, so all keys are active for the whole run. The load on each node starts
    with a different client.
    """
    wrk = Wrk(fleet.lab.bench.write("flood.lua", WRK_SCRIPT), CONNECTIONS_PER_NODE, TIMEOUT_SECONDS)
    loads = []
    for node in fleet.serving:
        offset = node.number * clients // fleet.size
        loads.append(wrk.run(node, f"/{FLOOD.name}", clients, requests_per_node, offset))
    admitted, rejected = zip(*await asyncio.gather(*loads), strict=True)
    return sum(admitted), sum(rejected)


def largest_node_mb(fleet: Tidegate, field: str) -> float:
    return round(max(node.megabytes(field) for node in fleet.serving), 1)
