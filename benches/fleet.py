#!/usr/bin/env python3
"""Runs a large cluster of real nodes on one host, and reports how its costs grow with its size.

The nodes have production settings: keys, a state directory and shared configuration. Their rules
have 30 health-checked backends and three cluster-wide limits. A numbered case starts that many
nodes, leaves them idle, runs the usual commands, and then kills one node and a third of the rest.

  100-unprivileged   The nodes may not raise the priority of their gossip threads.
  30-starved         The nodes get a tenth of a core in total for a minute.

Requires root, nginx and an idle host. Every node gets a network namespace on a private bridge.
"""

import asyncio
import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness.bench import Bench, Row, main, output, require
from harness.lan import Host, cpu_quota, create_lan
from harness.node import TOKEN, Server, run_server

BACKEND_IPS = [f"10.77.9.{number}" for number in range(1, 31)]
BACKEND_PORT, PROXY_PORT, ADMIN_PORT = 8081, 8080, 9900
HTTP_CHECK, NO_CHECK = "{ type: http, path: /healthz }", "{ type: none }"
AUTHORIZATION = f"Authorization: Bearer {TOKEN}"
WAIT_SECONDS = 120
POLL_SECONDS_PER_NODE = 0.02
# The time after a change in which gossip still spreads it.
SETTLE_SECONDS = 15
# In a cluster of 100 nodes, the rarest periodic messages are sent every 30 s.
IDLE_SECONDS = 30
# This script must not wait for the CPU while it takes measurements. Its children run as usual.
SCRIPT_NICE = -20
USUAL_NICE = ["nice", "-n", str(-SCRIPT_NICE)]
WITHOUT_PRIORITY = ["prlimit", "--nice=0", "setpriv", "--bounding-set=-sys_nice"]


def rules(revision: int, health_check: str) -> str:
    backends = [f"{ip}:{BACKEND_PORT}" for ip in BACKEND_IPS]
    return f"""
upstreams:
  - {{ name: app, backends: {backends}, health_check: {health_check} }}
rules:
  - name: web
    listen: "0.0.0.0:{PROXY_PORT}"
    protocol: http
    upstream: app
    routes:
      - match: {{ path: /quota }}
        upstream: app
        rate_limit: {{ key: "header:X-Key", limit: 100, window: 1h }}
      - match: {{ path: /fast }}
        upstream: app
        rate_limit: {{ key: "header:X-Key", requests_per_second: 50 }}
      - match: {{ path: /slots }}
        upstream: app
        connection_limit: {{ total: 20, scope: cluster }}
      - {{ match: {{ path: /api }}, upstream: app, auth: {{ api_keys: {{ store: customers }} }} }}
      - {{ match: {{ path: /revision }}, respond: {revision} }}
"""


@dataclass(frozen=True)
class Member(Server):
    host: Host
    log: Path

    async def get(self, port: int, path: str, header: str) -> tuple[int, bytes]:
        """Returns the status and the body of a response. The status is 0 after an error."""
        try:
            async with asyncio.timeout(10):
                reader, writer = await asyncio.open_connection(self.host.ip, port)
                headers = f"Host: {self.host.ip}:{port}\r\n{header}"
                writer.write(f"GET {path} HTTP/1.0\r\n{headers}\r\n\r\n".encode())
                head, _, body = (await reader.read()).partition(b"\r\n\r\n")
                writer.close()
                return int(head.split()[1]), body
        except (OSError, IndexError):
            return 0, b""

    async def lists(self, size: int) -> bool:
        """Whether the node lists exactly `size` members that are alive or suspect."""
        status, body = await self.get(ADMIN_PORT, "/api/v1/members", AUTHORIZATION)
        members = json.loads(body)["members"] if status == 200 else []
        return sum(member["state"] in ("alive", "suspect") for member in members) == size

    async def is_ready(self) -> bool:
        return (await self.get(ADMIN_PORT, "/readyz", AUTHORIZATION))[0] == 200

    def bytes_sent(self) -> int:
        devices = Path(f"/proc/{self.process.pid}/net/dev").read_text()
        return int(re.findall(r"eth0:(.*)", devices)[0].split()[8])


def start_fleet(bench: Bench, size: int, prefix: list[str]) -> list[Member]:
    hosts = create_lan(bench.stack, size, BACKEND_IPS)
    server = f"server {{ listen {BACKEND_PORT}; return 200 ok; }}"
    bench.start_nginx(BACKEND_PORT, f"http {{ access_log off; {server} }}")
    bench.write("token", TOKEN).chmod(0o600)
    output(bench.binary, "keys", "generate", "--file", bench.directory / "cluster.keys")
    seeds = [f"{host.ip}:9090" for host in hosts[:3]]
    bench.stack.callback(os.setpriority, os.PRIO_PROCESS, 0, os.getpriority(os.PRIO_PROCESS, 0))
    os.setpriority(os.PRIO_PROCESS, 0, SCRIPT_NICE)
    members = []
    for number, host in enumerate(hosts):
        settings = f"""workers: 1
admin: {{ listen: "0.0.0.0:{ADMIN_PORT}", token_file: token }}
cluster:
  node_name: node{number}
  bind_addr: "{host.ip}:9090"
  peers: {seeds}
  keys_file: cluster.keys
  state_dir: state{number}
  shared_config: true
"""
        file = bench.write(f"node{number}.yaml", settings + rules(200, HTTP_CHECK))
        log = file.with_suffix(".log")
        command: list[str | Path] = [*USUAL_NICE, *host.prefix, *prefix, bench.binary, "run", file]
        process = bench.stack.enter_context(run_server(log, *command, new_session=False)).process
        members.append(Member(process, host, log))
    # The nodes that are stopped last would otherwise work on the loss of all others.
    for member in members:
        bench.stack.callback(member.process.kill)
    return members


async def time_until_whole(members: list[Member]) -> str:
    """Polls the nodes concurrently, because a saturated host takes long over each response."""
    start = time.monotonic()

    async def wait_for(member: Member) -> None:
        while not (await member.is_ready() and await member.lists(len(members))):
            is_late = time.monotonic() > start + WAIT_SECONDS
            require(not is_late, f"{member.host.ip} is not ready with {len(members)} members")
            await asyncio.sleep(max(0.1, POLL_SECONDS_PER_NODE * len(members)))

    await asyncio.gather(*map(wait_for, members))
    return f"{time.monotonic() - start:.1f} s"


async def offer(
    members: list[Member], path: str, key: Callable[[int], str], rate: int, count: int
) -> tuple[int, str]:
    """Sends requests to all nodes in turn. Returns the number of admissions, and the p99 latency."""

    async def send(index: int) -> tuple[int, float]:
        await asyncio.sleep(index / rate)
        start, member = time.monotonic(), members[index % len(members)]
        status, _ = await member.get(PROXY_PORT, path, f"X-Key: {key(index)}")
        return status, time.monotonic() - start

    results = await asyncio.gather(*map(send, range(count)))
    p99 = sorted(seconds for _, seconds in results)[count * 99 // 100]
    return sum(status == 200 for status, _ in results), f"{p99 * 1000:.0f} ms"


def time_command(bench: Bench, member: Member, *words: str) -> str:
    variables = [f"TIDEGATE_ADMIN=http://127.0.0.1:{ADMIN_PORT}", "TIDEGATE_TOKEN_FILE=token"]
    command = [*USUAL_NICE, *member.host.prefix, "env", *variables, str(bench.binary), *words]
    start = time.monotonic()
    with (bench.directory / f"{words[0]}.out").open("w") as log:
        result = subprocess.run(
            command, cwd=bench.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    failure = f" (exit status {result.returncode})" if result.returncode else ""
    return f"{time.monotonic() - start:.1f} s{failure}"


def idle_cost(members: list[Member]) -> str:
    """Returns each node's CPU time and traffic, once the cluster has settled."""
    time.sleep(SETTLE_SECONDS)
    cpu, sent = sum(map(Member.cpu_seconds, members)), sum(map(Member.bytes_sent, members))
    time.sleep(IDLE_SECONDS)
    cpu = sum(map(Member.cpu_seconds, members)) - cpu
    sent = sum(map(Member.bytes_sent, members)) - sent
    node_seconds = IDLE_SECONDS * len(members)
    return f"{cpu / node_seconds * 1000:.1f} ms/s, {sent / node_seconds / 1000:.1f} kB/s"


def count_logs(members: list[Member], message: str) -> int:
    return sum(member.log.read_text().count(message) for member in members)


def measure_limits(members: list[Member]) -> Iterator[Row]:
    admitted, p99 = asyncio.run(offer(members, "/quota", lambda _: "quota", 100, 300))
    yield Row("Admitted of a quota of 100, and p99", f"{admitted}, {p99}", "100")
    admitted, _ = asyncio.run(offer(members, "/fast", lambda _: "fast", 150, 600))
    yield Row("Admitted at 50 per second for 4 s", str(admitted), "250")
    admitted, p99 = asyncio.run(offer(members, "/slots", str, 100, 300))
    yield Row("Rejected despite free slots, and p99", f"{300 - admitted}, {p99}", "0")


def measure_commands(bench: Bench, members: list[Member]) -> Iterator[Row]:
    bench.write("rules.yaml", rules(204, NO_CHECK))
    commands = ["status", "members", "doctor", "ban 203.0.113.7", "api-keys add alice --store customers"]
    for command in [*commands, "apply rules.yaml", "backup cluster.backup", "keys rotate"]:
        yield Row(f"`{command}`", time_command(bench, members[0], *command.split()), "15 s")
    statuses = [asyncio.run(node.get(PROXY_PORT, "/revision", "X-Key: a"))[0] for node in members]
    yield Row("Nodes without the revision", str(len(members) - statuses.count(204)), "0")
    yield Row("Idle node without health checks", idle_cost(members), "5 ms/s")


async def lose_a_third(members: list[Member], survivors: list[Member]) -> list[Row]:
    await offer(survivors, "/quota", lambda index: f"used-{index % 10}", 300, 1000)
    for member in members[len(survivors) :]:
        member.process.kill()
    noticed = asyncio.create_task(time_until_whole(survivors))
    admitted, p99 = await offer(survivors, "/quota", lambda index: f"new-{index}", 100, 500)
    rows = [Row("All notice the loss of a third", await noticed)]
    rows.append(Row("Failed of 500 requests meanwhile, and p99", f"{500 - admitted}, {p99}", "0"))
    # A key loses its usage if both of its owners die.
    admitted, _ = await offer(survivors, "/quota", lambda index: f"used-{index % 10}", 300, 300)
    return [*rows, Row("Admitted of 300 requests with exhausted keys", str(admitted))]


def lifecycle(size: int, prefix: list[str], bench: Bench) -> Iterator[Row]:
    members = start_fleet(bench, size, prefix)
    yield Row(f"**{size} nodes** are ready", asyncio.run(time_until_whole(members)), "30 s")
    yield Row("Idle node", idle_cost(members))
    memory = sum(member.megabytes("RssAnon") for member in members) / size
    yield Row("Private memory per node", f"{memory:.0f} MB")
    yield from measure_limits(members)
    yield from measure_commands(bench, members)
    yield Row("Suspicions per node", f"{count_logs(members, 'member suspect') / size:.1f}")
    yield Row("False failures", str(count_logs(members, "member failed")), "0")
    members[-1].process.kill()
    yield Row("All notice one death", asyncio.run(time_until_whole(members[:-1])))
    yield from asyncio.run(lose_a_third(members, members[: size * 2 // 3]))


def starvation(size: int, cores: float, bench: Bench) -> Iterator[Row]:
    members = start_fleet(bench, size, [])
    yield Row(f"**{size} nodes** are ready", asyncio.run(time_until_whole(members)), "30 s")
    time.sleep(SETTLE_SECONDS)
    with cpu_quota([member.process.pid for member in members], cores):
        time.sleep(60)
    whole = asyncio.run(time_until_whole(members))
    yield Row(f"Whole after a minute on {cores} cores", whole, "15 s")
    failures = count_logs(members, "member failed")
    yield Row("False failures until then", str(failures))
    yield from measure_limits(members)
    later_failures = count_logs(members, "member failed") - failures
    yield Row("False failures afterward", str(later_failures), "0")


CASES = {str(size): partial(lifecycle, size, []) for size in (3, 10, 30, 100)} | {
    "100-unprivileged": partial(lifecycle, 100, WITHOUT_PRIORITY),
    "30-starved": partial(starvation, 30, 0.1),
}

if __name__ == "__main__":
    main(__doc__, CASES)
