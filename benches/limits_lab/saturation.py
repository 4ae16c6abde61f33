"""Saturates every node of a fleet with wrk, and measures the cost of a request."""

import asyncio
import hashlib
import json
import re
from dataclasses import dataclass
from pathlib import Path

from harness.bench import require
from harness.node import Node

from .cost_cases import KEY_STORE, Case
from .fleet import Fleet, Proxy
from .model import LOGIN
from .products import ADMIN_PORT, count_queries
from .wrk import Wrk

# A client's address, which is also its key. The numbers are its group and its index.
CLIENT_FORMAT = "2001:db8:%x:%x::1"
WRK_SCRIPT = """
local requests = {}
function init(args)
  local client_format, group, clients, seed = unpack(args)
  local template = wrk.format(nil, nil, {["X-Key"] = "%s", ["X-Forwarded-For"] = "%s"})
  math.randomseed(tonumber(seed))
  for index = 1, tonumber(clients) do
    local client = client_format:format(group, index)
    requests[index] = template:format(client, client)
  end
end
function request() return requests[math.random(#requests)] end
function done(summary, latency)
  local errors = summary.errors
  local failed = errors.status + errors.timeout + errors.connect + errors.read + errors.write
  print("result", summary.requests, failed, summary.duration, latency:percentile(99))
end
"""


@dataclass(frozen=True)
class Round:
    per_second: float
    cpu_us: float
    p99_ms: float
    datagrams_per_request: float
    queries_per_request: float
    fallbacks: int
    failed: int
    logins: int


@dataclass(frozen=True)
class WrkReport:
    requests: int
    failed: int
    duration_us: int
    p99_us: int


@dataclass
class Saturation:
    """The load of one case on one fleet."""

    fleet: Fleet
    case: Case
    is_pinned: bool
    connections: int
    seconds: int
    round_number: int = 0

    async def run_round(self, path: str) -> Round:
        """Sends requests to `path` from clients that the fleet has not seen yet."""
        self.round_number += 1
        fleet = self.fleet
        wrk = Wrk(fleet.lab.bench.write("load.lua", WRK_SCRIPT), self.connections, self.seconds)
        if self.case.has_api_keys:
            self.import_api_keys()

        queries_before, fallbacks_before = await count_queries(fleet)
        cpu_before, datagrams_before = fleet.cpu_seconds(), datagrams_sent()
        logins = asyncio.create_task(self.count_admitted_logins())
        reports = await asyncio.gather(*(self.load_node(wrk, node, path) for node in fleet.serving))
        cpu, datagrams = fleet.cpu_seconds() - cpu_before, datagrams_sent() - datagrams_before
        queries, fallbacks = await count_queries(fleet)

        requests = sum(report.requests for report in reports)
        require(requests > 0, f"no request to {path} completed")
        return Round(
            per_second=sum(1e6 * report.requests / report.duration_us for report in reports),
            cpu_us=1e6 * cpu / requests,
            p99_ms=max(report.p99_us for report in reports) / 1000,
            datagrams_per_request=datagrams / requests,
            queries_per_request=(queries - queries_before) / requests,
            fallbacks=fallbacks - fallbacks_before,
            failed=sum(report.failed for report in reports),
            logins=await logins,
        )

    @property
    def group_size(self) -> int:
        return self.case.clients // self.fleet.size if self.is_pinned else self.case.clients

    def group(self, node: Proxy) -> int:
        """Returns the group of clients that uses a node in this round."""
        return self.round_number * self.fleet.size + (node.number if self.is_pinned else 0)

    def import_api_keys(self) -> None:
        keys = []
        for group in {self.group(node) for node in self.fleet.serving}:
            for index in range(1, self.group_size + 1):
                digest = hashlib.sha256((CLIENT_FORMAT % (group, index)).encode()).hexdigest()
                user = f"customer-{group}-{index}"
                keys.append({"user": user, "sha256": digest, "claims": {"plan": "pro"}})
        path = f"/api/v1/api-keys/import?store={KEY_STORE}&min_copies={self.fleet.size}"
        first_node = Node(self.fleet.serving[0].process, ADMIN_PORT)
        first_node.request("POST", path, json.dumps({"keys": keys}))

    async def load_node(self, wrk: Wrk, node: Proxy, path: str) -> WrkReport:
        arguments = (CLIENT_FORMAT, self.group(node), self.group_size, node.number)
        return WrkReport(*await wrk.run(node, path, *arguments))

    async def count_admitted_logins(self) -> int:
        """Exceeds a small limit on every node, while the load is running."""
        await asyncio.sleep(0.7 * self.seconds)
        nodes, header = self.fleet.serving * (LOGIN.burst + 1), f"X-Key: {self.round_number}"
        attempts = (node.front.get(f"/{LOGIN.name}", header) for node in nodes)
        return sum(response.status == 200 for response in await asyncio.gather(*attempts))


def datagrams_sent() -> int:
    """Returns the number of UDP datagrams that were sent in this network namespace."""
    names, values = re.findall(r"Udp: (.*)", Path("/proc/self/net/snmp").read_text())
    return int(values.split()[names.split().index("OutDatagrams")])
