"""The proxy settings that each kind of scenario compares."""

import math

from .model import Scenario, Setup

DEFAULTS = [Setup("tidegate", "default"), Setup("haproxy", "default"), Setup("nginx", "default")]
TIDEGATE_LEAST = Setup("tidegate", "least", "balance: least_connections")
HAPROXY_LEAST = Setup("haproxy", "least", "balance leastconn")
NGINX_LEAST = Setup("nginx", "least", "least_conn;")
LEAST = [TIDEGATE_LEAST, HAPROXY_LEAST, NGINX_LEAST]
AUTO = Setup("tidegate", "auto", "balance: least_connections, backend_connection_limit: auto")


def share(total: int, nodes: int) -> int:
    """HAProxy and nginx cannot share a limit, so each node gets a part."""
    return math.ceil(total / nodes)


def scope(nodes: int) -> str:
    return "scope: cluster" if nodes > 1 else "scope: node"


def queued(
    scenario: Scenario, nodes: int, balance: str = "least_connections"
) -> tuple[Setup, Setup]:
    """tidegate and HAProxy send a backend one request per slot, and queue the rest."""
    slots, timeout = scenario.backends[0].slots, scenario.queue_timeout
    return (
        Setup(
            "tidegate",
            "queue",
            f"balance: {balance}, backend_queue: {{ size: 1000, timeout: {timeout}s }},"
            f" backend_connection_limit: {{ limit: {slots}, {scope(nodes)} }}",
        ),
        Setup(
            "haproxy",
            "queue",
            f"balance leastconn\ntimeout queue {timeout}s\noption abortonclose",
            server=f"maxconn {share(slots, nodes)}",
        ),
    )


def fair(scenario: Scenario, nodes: int) -> Setup:
    fifo = queued(scenario, nodes)[0]
    return fifo._replace(label="fair", pool=fifo.pool.replace("size: 1000", "order: fair"))


def adaptive(scenario: Scenario) -> Setup:
    """The example in the guide to concurrency limits."""
    return Setup(
        "tidegate",
        "adaptive",
        "balance: peak_ewma, backend_connection_limit: { limit: 500, adaptive: true },"
        f" backend_queue: {{ size: 1000, timeout: {scenario.queue_timeout}s }}",
    )


def for_balance(scenario: Scenario, nodes: int) -> list[Setup]:
    tuned = [*LEAST, AUTO, *queued(scenario, nodes)]
    return [*DEFAULTS, adaptive(scenario), *(setup._replace(is_weighted=True) for setup in tuned)]


def for_workers(scenario: Scenario, nodes: int) -> list[Setup]:
    return [
        setup._replace(label=f"{setup.label} x{workers}", workers=workers)
        for setup in (DEFAULTS[0], TIDEGATE_LEAST, queued(scenario, nodes)[0])
        for workers in (1, 16)
    ]


def for_high_limit(_scenario: Scenario, nodes: int) -> list[Setup]:
    limit, part = f"backend_connection_limit: {{ limit: 100, {scope(nodes)} }}", share(100, nodes)
    return [
        DEFAULTS[0],
        Setup("tidegate", "limit", limit),
        Setup("tidegate", "least limit", f"balance: least_connections, {limit}"),
        Setup("haproxy", "limit", server=f"maxconn {part}"),
        Setup("nginx", "limit", server=f"max_conns={part}"),
    ]


def for_overload(scenario: Scenario, nodes: int) -> list[Setup]:
    # Open-source nginx has no queue, so its limit lets some requests wait at the backends.
    limit = share(3 * scenario.backends[0].slots, nodes)
    return [
        *DEFAULTS,
        AUTO,
        adaptive(scenario),
        fair(scenario, nodes),
        *queued(scenario, nodes),
        NGINX_LEAST._replace(label="cap", server=f"max_conns={limit}"),
    ]


def for_long_queue(scenario: Scenario, nodes: int) -> list[Setup]:
    tidegate, haproxy = queued(scenario, nodes)
    return [
        tidegate,
        fair(scenario, nodes),
        adaptive(scenario),
        haproxy,
        haproxy._replace(label="no-abort", pool=haproxy.pool.replace("option abortonclose", "")),
    ]


def for_tenant(scenario: Scenario, nodes: int) -> list[Setup]:
    tidegate, haproxy = queued(scenario, nodes)
    limit = f"connection_limit: {{ per_client: 3, {scope(nodes)} }}"
    route = f"routes: [{{ name: all, upstream: app, {limit} }}]"
    priority = (
        "stick-table type ip size 1k expire 1m store conn_cur\nhttp-request track-sc0 src\n"
        "http-request set-priority-class sc0_conn_cur"
    )
    return [
        *DEFAULTS,
        tidegate,
        fair(scenario, nodes),
        AUTO,
        haproxy,
        tidegate._replace(label="cap", front=route),
        haproxy._replace(label="priority", front=priority),
        NGINX_LEAST._replace(
            label="cap", front="limit_conn_zone $remote_addr zone=z:1m; limit_conn z 3;"
        ),
    ]


def for_background(scenario: Scenario, nodes: int) -> list[Setup]:
    """The proxy recognizes the last flow, and gives it a lower priority or half of the slots."""
    (tidegate, haproxy), name = queued(scenario, nodes), scenario.flows[-1].name
    limit = sum(spec.slots for spec in scenario.backends) // 2
    route = f"name: low, match: {{ headers: {{ user-agent: {name} }} }}, upstream: app"
    capped = (
        f"routes: [{{ {route}, connection_limit: {{ total: {limit}, {scope(nodes)},"
        " queue: { size: 100, timeout: 1s } } }]"
    )
    low_priority = f"routes: [{{ {route}, queue_priority: low }}]"
    condition = f"if {{ req.hdr(user-agent) -m str {name} }}"
    cap = (
        "stick-table type integer size 1 store conn_cur\n"
        f"http-request track-sc0 int(1) {condition}\n"
        f"http-request deny deny_status 503 if {{ sc0_conn_cur gt {share(limit, nodes)} }}"
    )
    zone = f"map $http_user_agent $low {{ {name} 1; }} limit_conn_zone $low zone=z:1m;"
    return [
        *DEFAULTS,
        tidegate,
        tidegate._replace(label="cap", front=capped),
        fair(scenario, nodes)._replace(label="priority", front=low_priority),
        AUTO._replace(front=low_priority),
        haproxy._replace(label="cap", front=cap),
        haproxy._replace(
            label="priority", front=f"http-request set-priority-class int(1) {condition}"
        ),
        NGINX_LEAST._replace(label="cap", front=f"{zone} limit_conn z {share(limit, nodes)};"),
    ]


def for_upload(_scenario: Scenario, _nodes: int) -> list[Setup]:
    return [
        *DEFAULTS,
        Setup("tidegate", "buffer", front="http: { request_buffer: 1MiB }"),
        Setup(
            "haproxy", "buffer", front="option http-buffer-request\nglobal\ntune.bufsize 1048576"
        ),
    ]


def for_download(_scenario: Scenario, _nodes: int) -> list[Setup]:
    return [*DEFAULTS, Setup("tidegate", "buffer", front="http: { response_buffer: 8MiB }")]


def for_spare_capacity(_scenario: Scenario, _nodes: int) -> list[Setup]:
    return [TIDEGATE_LEAST, AUTO]


def for_scale_out(_scenario: Scenario, _nodes: int) -> list[Setup]:
    return DEFAULTS + LEAST


def for_hash(scenario: Scenario, nodes: int) -> list[Setup]:
    by_uri = "balance uri\nhash-type consistent"
    nginx_hash = Setup("nginx", "hash", "hash $uri consistent;")
    return [
        Setup("tidegate", "hash", "balance: consistent_hash", "hash_by: path"),
        Setup(
            "tidegate",
            "bounded",
            "balance: consistent_hash, hash_balance_factor: 1.5",
            "hash_by: path",
        ),
        queued(scenario, nodes, "consistent_hash")[0]._replace(front="hash_by: path"),
        Setup("haproxy", "hash", by_uri),
        Setup("haproxy", "bounded", f"{by_uri}\nhash-balance-factor 150"),
        nginx_hash,
        nginx_hash._replace(
            label="cap", server=f"max_conns={share(2 * scenario.backends[0].slots, nodes)}"
        ),
    ]
