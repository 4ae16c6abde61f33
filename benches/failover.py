#!/usr/bin/env python3
"""Measures how long clients are affected when the holder of a floating IP is lost.

Three nodes run in network namespaces on a bridge. One client sends 35 requests per second to the
floating IP, each on a new connection, and two backends return 10 kB after 0.4 s. This uses 70% of
each cluster-wide limit: the request rate per second and per minute, the connections per client,
rule and backend, and the bandwidth per client and backend.

kill    The holder receives SIGKILL.
freeze  The holder receives SIGSTOP.
stop    The holder receives SIGTERM.

A request is served normally if its complete response has status 200 and is at most 0.1 s late. The
result is the time after the signal from which all new requests are served normally, as the median
and the range of the rounds. Each round starts a new cluster, so the keys have different owners.

The script needs root, Python 3.11 and iproute2. On a busy host, start it with `chrt -r 1`, because
any late response counts as an effect of the failure.
"""

import asyncio
import contextlib
import dataclasses
import random
import signal
import statistics
import subprocess
from collections.abc import Iterator
from functools import partial
from time import monotonic

from harness.bench import Bench, Row, main, output, require
from harness.lan import configure_network
from harness.node import Server, run_server, write_config
from limits_lab.network import enter_new_namespace

FLOATING_IP, BACKEND_HOST, BACKEND_PORTS = "10.0.0.100", "10.0.0.254", (7001, 7002)
REQUESTS_PER_SECOND = 35
SERVICE_SECONDS, MAX_DELAY_SECONDS = 0.4, 0.1
WARM_UP_SECONDS, OBSERVED_SECONDS = 4, 10
BODY = b"x" * 10_000
SECTIONS = f"""floating_ips: [{FLOATING_IP}]
rules:
  - name: web
    listen: 0.0.0.0:80
    protocol: http
    backends: {[f"{BACKEND_HOST}:{port}" for port in BACKEND_PORTS]}
    health_check: {{ type: none }}
    rate_limit: [{{ limit: 50, window: 1s }}, {{ limit: 3000, window: 1m }}]
    connection_limit: {{ per_client: 20, total: 20, scope: cluster }}
    backend_connection_limit: {{ limit: 10, scope: cluster }}
    bandwidth_limit:
      client: {{ download_per_sec: 500000 }}
      backend: {{ download_per_sec: 250000 }}
      scope: cluster
"""


def measure(name: str, failure: signal.Signals, target: str, bench: Bench) -> Iterator[Row]:
    output(bench.binary, "keys", "generate", "--file", bench.directory / "keys")
    times = []
    for _ in range(bench.rounds):
        with contextlib.ExitStack() as stack:
            nodes = start_site(dataclasses.replace(bench, stack=stack))
            times.append(asyncio.run(recovery_time(nodes, failure)))
    yield Row(name, f"{statistics.median(times):.2f} s ({min(times):.2f}–{max(times):.2f})", target)


def start_site(bench: Bench) -> list[Server]:
    enter_new_namespace()
    configure_network(f"""link add br0 up address 02:00:00:00:00:01 type bridge
        addr add {BACKEND_HOST}/24 dev br0\n""")
    nodes = [start_node(bench, number) for number in (1, 2, 3)]
    nodes[0].wait_until(lambda: any(map(is_holder, nodes)))
    return nodes


def start_node(bench: Bench, number: int) -> Server:
    command = ["unshare", "-n", "sh", "-c", "echo; read _"]
    host = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    # This process keeps the host on the network after its node has exited.
    bench.stack.enter_context(host)
    require(bool(host.stdout and host.stdout.readline()), "cannot create a network namespace")
    configure_network(f"link add p{number} master br0 up type veth peer eth0 netns {host.pid}\n")
    setup = f"link set lo up\nlink set eth0 up\naddr add 10.0.0.{number}/24 dev eth0\n"
    configure_network(setup, inside(host))
    cluster = f"""cluster:
  node_name: n{number}
  bind_addr: 10.0.0.{number}:9090
  peers: ["10.0.0.1:9090", "10.0.0.2:9090", "10.0.0.3:9090"]
  keys_file: keys\n"""
    file = bench.directory / f"n{number}.yaml"
    write_config(file, 9900, cluster + SECTIONS)
    node = run_server(file.with_suffix(".log"), *inside(host), bench.binary, "run", file)
    return bench.stack.enter_context(node)


def inside(process: subprocess.Popen[bytes]) -> list[str]:
    """Returns the command prefix that runs a program in the network namespace of `process`."""
    return ["nsenter", "-n", "-t", str(process.pid)]


def is_holder(node: Server) -> bool:
    return FLOATING_IP in output(*inside(node.process), "ip", "address")


async def recovery_time(nodes: list[Server], failure: signal.Signals) -> float:
    backends = [await asyncio.start_server(serve, BACKEND_HOST, port) for port in BACKEND_PORTS]
    # The random part varies the phase between the failure and the probes of the membership.
    warm_up = WARM_UP_SECONDS + random.random()
    load = asyncio.create_task(send_requests(warm_up + OBSERVED_SECONDS))
    await asyncio.sleep(warm_up)
    [holder] = [node for node in nodes if await asyncio.to_thread(is_holder, node)]
    failed_at = monotonic()
    holder.process.send_signal(failure)
    affected = [sent_at - failed_at for sent_at in await load]
    for backend in backends:
        backend.close()
    require(not any(-2 < at < -1 for at in affected), "requests were affected before the failure")
    require(all(at < OBSERVED_SECONDS - 1 for at in affected), "the cluster did not recover")
    return max([0.0, *(at + 1 / REQUESTS_PER_SECOND for at in affected)])


async def send_requests(seconds: float) -> list[float]:
    """Returns the start times of the requests that were not served normally."""
    start, requests = monotonic(), []
    for index in range(round(seconds * REQUESTS_PER_SECOND)):
        await asyncio.sleep(start + index / REQUESTS_PER_SECOND - monotonic())
        requests.append((monotonic(), asyncio.create_task(is_served_normally())))
    return [sent_at for sent_at, request in requests if not await request]


async def is_served_normally() -> bool:
    start = monotonic()
    try:
        response = await asyncio.wait_for(fetch(), 3)
    except (OSError, asyncio.TimeoutError):
        return False
    is_in_time = monotonic() - start <= SERVICE_SECONDS + MAX_DELAY_SECONDS
    return is_in_time and response.startswith(b"HTTP/1.1 200") and response.endswith(BODY)


async def fetch() -> bytes:
    reader, writer = await asyncio.open_connection(FLOATING_IP, 80)
    with contextlib.closing(writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")
        return await reader.read()


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
        while await reader.readuntil(b"\r\n\r\n"):
            await asyncio.sleep(SERVICE_SECONDS)
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(BODY), BODY))


if __name__ == "__main__":
    main(
        __doc__,
        {
            "kill": partial(measure, "Kill", signal.SIGKILL, "1 s"),
            "freeze": partial(measure, "Freeze", signal.SIGSTOP, "4 s"),
            "stop": partial(measure, "Graceful stop", signal.SIGTERM, "0.5 s"),
        },
    )
