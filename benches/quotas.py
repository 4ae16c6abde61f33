#!/usr/bin/env python3
"""Measures JWT verification and metered cost.

cpu      wrk repeats one RS256 token (2,048 bits) on 64 connections, and nginx returns a small
         response. tidegate with and without `auth` and HAProxy receive the same requests, and add
         the same headers. HAProxy checks the algorithm, issuer, audience, expiry and signature; it
         has no token cache. Each proxy has one worker, on a CPU that the client and the backend
         do not use. The proxies alternate, and the result is the median of the per-round ratios
         of CPU time per request, with their range.
fetches  One node receives 10,000 tokens with distinct unknown key IDs in 10 s, and the issuer
         counts the fetches. It then publishes a key right after a fetch, which is the worst case.
usage    One user receives 10,000 event streams with seeded random costs through three nodes.
         Each node then reports the user's cluster-wide usage.
memory   A node scans 10 MB and then 1 GB, as one JSON string and as events of 1 kB. The cost
         comes last. The result is the node's peak resident memory after each response.

A case fails if a response has an unexpected status or length. The script needs Linux, Python 3.11,
and the Debian packages haproxy, iproute2, nginx, openssl and wrk.
"""

import contextlib
import json
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

from harness.api import AUDIENCE, ISSUER, USER, Api, body, run_api, token_header
from harness.bench import Bench, Row, main, ratio, require, rules
from harness.node import TIMEOUT_SECONDS, Node, Server, free_port

REQUESTS = 10_000
CLIENTS = 12
FLOOD_SECONDS = 10
SETTLE_SECONDS = 2
# A fixed window does not refill during the run.
METERED_LIMIT = (
    "rate_limit: { key: user, type: fixed_window, limit: 100000000, window: 30d, "
    "charge: { json: usage.total_tokens, reserve: 1000 } }"
)


def measure_cpu(bench: Bench) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    api = bench.stack.enter_context(run_api(bench.directory))
    backend = bench.start_backend()
    jwt_port, plain_port, peer_port = (free_port() for _ in range(3))
    proxies = {
        jwt_port: bench.start_node("jwt", rules(jwt_port, backend, api.auth_section())),
        plain_port: bench.start_node("plain", rules(plain_port, backend)),
        peer_port: start_haproxy(bench, api, peer_port, backend),
    }
    token = api.sign()
    invalid = token.rpartition(".")[0] + "." + api.sign("other").rpartition(".")[2]
    for port in (jwt_port, peer_port):
        proxies[port].wait_until(lambda: status(port, token) != 503)
        require(status(port, invalid) == 401, "a proxy does not check the signature")

    def load(port: int) -> int:
        return bench.run_wrk(port, "-H", f"Authorization: Bearer {token}")

    jwt, plain, peer = bench.compare(proxies, load)
    yield Row("CPU per request, × no auth", ratio(jwt, plain), "At most 1.1")
    yield Row("CPU per request, × HAProxy `jwt_verify`", ratio(jwt, peer), "Below 1")


def measure_fetches(bench: Bench) -> Iterator[Row]:
    api, port = bench.stack.enter_context(run_api(bench.directory)), free_port()
    node = bench.start_node("node", rules(port, api.server_port, api.auth_section()))
    token, next_token = api.sign(), api.sign("next")
    node.wait_until(lambda: status(port, token) == 200)
    # Otherwise the fetch at startup could postpone the first refetch.
    time.sleep(FLOOD_SECONDS)
    start = time.monotonic()

    def send(connection: HTTPConnection, index: int) -> None:
        time.sleep(max(0, start + index * FLOOD_SECONDS / REQUESTS - time.monotonic()))
        unknown = token_header(f"unknown-{index}") + token[token.index(".") :]
        code, _ = get(connection, "/", unknown)
        require(code == 401, f"an unknown key ID got status {code}")

    send_concurrently([port], send)
    name = f"Key set fetches for {REQUESTS:,} unknown key IDs in {time.monotonic() - start:.1f} s"
    yield Row(name, str(sum(at > start for at in api.fetch_times)), "At most 2 in 10 s")
    fetches = len(api.fetch_times)
    node.wait_until(lambda: status(port, next_token) == 401 and len(api.fetch_times) > fetches)
    api.key_ids.append("next")
    published = rejected = time.monotonic()
    while status(port, next_token) != 200:
        rejected = time.monotonic()
        require(rejected < published + FLOOD_SECONDS, "the new key does not work")
        time.sleep(0.01)
    result = f"{rejected - published:.2f} s / {time.monotonic() - published:.2f} s"
    yield Row("Last rejection / first success of a new key", result, "No rejection after 5 s")


def measure_usage(bench: Bench) -> Iterator[Row]:
    api = bench.stack.enter_context(run_api(bench.directory))
    ports = [free_port() for _ in range(3)]
    nodes = bench.start_cluster(
        [rules(port, api.server_port, api.auth_section(), METERED_LIMIT) for port in ports]
    )
    # The costs are on both sides of the reservation.
    token, costs = api.sign(), random.Random(1).choices(range(3000), k=REQUESTS)
    send_concurrently(ports, lambda client, i: download(client, token, "events", 3, costs[i]))
    time.sleep(SETTLE_SECONDS)
    usage = " / ".join(f"{used_tokens(node):,}" for node in nodes)
    yield Row(f"Usage on each node after {REQUESTS:,} streams", usage, f"Exactly {sum(costs):,}")


def measure_memory(bench: Bench) -> Iterator[Row]:
    api, cost = bench.stack.enter_context(run_api(bench.directory)), 1234
    for kind in ("json", "events"):
        port, peaks = free_port(), []
        sections = rules(port, api.server_port, api.auth_section(), METERED_LIMIT)
        node = bench.start_node(kind, sections)
        for kilobytes in (10_000, 1_000_000):
            with connect(port) as connection:
                download(connection, api.sign(), kind, kilobytes, cost)
            peaks.append(f"{node.megabytes('VmHWM'):.1f} MB")
        time.sleep(SETTLE_SECONDS)
        require(used_tokens(node) == 2 * cost, "the node did not charge the reported cost")
        yield Row(f"Peak memory after 10 MB / 1 GB ({kind})", " / ".join(peaks), "Constant")


def start_haproxy(bench: Bench, api: Api, port: int, backend: int) -> Server:
    deny = "http-request deny deny_status 401 unless"
    config = f"""listen api
  bind 127.0.0.1:{port}
  mode http
  timeout connect 2s
  timeout client 1m
  timeout server 1m
  http-reuse always
  option forwardfor
  unique-id-format %[uuid]
  unique-id-header X-Request-Id
  http-request set-header X-Forwarded-Proto http
  http-request set-var(txn.now) date
  {deny} {{ http_auth_bearer,jwt_header_query('$.alg') -m str RS256 }}
  {deny} {{ http_auth_bearer,jwt_payload_query('$.iss') -m str {ISSUER} }}
  {deny} {{ http_auth_bearer,jwt_payload_query('$.aud') -m str {AUDIENCE} }}
  {deny} {{ http_auth_bearer,jwt_payload_query('$.exp','int'),sub(txn.now) -m int gt 0 }}
  {deny} {{ http_auth_bearer,jwt_verify(RS256,"{api.public_key}") -m int 1 }}
  server backend 127.0.0.1:{backend}
"""
    return bench.start_haproxy(port, config, max_connections=400)


def send_concurrently(ports: list[int], send: Callable[[HTTPConnection, int], None]) -> None:
    """Calls `send` with each request's index, on connections that are spread over the ports."""

    def run_client(client: int) -> None:
        with connect(ports[client % len(ports)]) as connection:
            for index in range(client, REQUESTS, CLIENTS):
                send(connection, index)

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(run_client, range(CLIENTS)))


def connect(port: int) -> contextlib.closing[HTTPConnection]:
    return contextlib.closing(HTTPConnection("127.0.0.1", port, TIMEOUT_SECONDS))


def get(connection: HTTPConnection, path: str, token: str) -> tuple[int, int]:
    """Returns the status and the length of the response."""
    connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    return response.status, sum(map(len, iter(lambda: response.read(1 << 20), b"")))


def status(port: int, token: str) -> int:
    with connect(port) as connection:
        return get(connection, "/json/0/0", token)[0]


def download(connection: HTTPConnection, token: str, kind: str, kilobytes: int, cost: int) -> None:
    received = get(connection, f"/{kind}/{kilobytes}/{cost}", token)
    expected = (200, sum(map(len, body(kind, kilobytes, cost))))
    require(received == expected, f"the status and length are {received}, not {expected}")


def used_tokens(node: Node) -> int:
    usage = json.loads(node.request("POST", "/api/v1/limits/show", json.dumps({"key": USER})))
    return sum(limit["used"] for limit in usage["limits"])


if __name__ == "__main__":
    main(
        __doc__,
        {
            "cpu": measure_cpu,
            "fetches": measure_fetches,
            "usage": measure_usage,
            "memory": measure_memory,
        },
    )
