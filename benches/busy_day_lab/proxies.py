"""Configures and starts the proxies of a setup."""

from typing import NamedTuple

from harness.bench import Bench
from harness.node import Node
from harness.peers import STREAM_MODULE, nginx_temp_paths

from .model import Setup


class Pool(NamedTuple):
    mode: str
    weights: dict[str, int]  # By backend address.


def start_proxies(bench: Bench, setup: Setup, pool: Pool, ports: list[int]) -> list[Node]:
    """Starts a proxy on each port, and returns the proxies that are tidegate nodes."""
    if setup.product == "tidegate":
        configs = [tidegate_config(setup, pool, port) for port in ports]
        if len(ports) == 1:
            return [bench.start_node("n0", configs[0], setup.workers)]
        return bench.start_cluster(configs, [setup.workers] * len(ports))
    for port in ports:
        if setup.product == "haproxy":
            bench.start_haproxy(port, haproxy_config(setup, pool, port), max_connections=2000)
        else:
            modules = [STREAM_MODULE] if pool.mode == "tcp" else []
            bench.start_nginx(port, nginx_config(setup, pool, port), modules)
    return []


def tidegate_config(setup: Setup, pool: Pool, port: int) -> str:
    backends = [{"address": address, "weight": weight} for address, weight in pool.weights.items()]
    return (
        f"upstreams: [{{ name: app, backends: {backends}, {setup.pool} }}]\n"
        f"rules: [{{ name: web, listen: '127.0.0.1:{port}', protocol: {pool.mode},"
        f" upstream: app, {setup.front} }}]\n"
    )


def haproxy_config(setup: Setup, pool: Pool, port: int) -> str:
    servers = "\n".join(
        f"server s{number} {address.removeprefix('unix:')} check weight {weight} {setup.server}"
        for number, (address, weight) in enumerate(pool.weights.items())
    )
    return f"""listen web
mode {pool.mode}
bind 127.0.0.1:{port}
timeout connect 2s
timeout client 75s
timeout server 75s
option redispatch
{setup.pool}
{servers}
{setup.front}
"""


def nginx_config(setup: Setup, pool: Pool, port: int) -> str:
    servers = "".join(
        f"server {address} weight={weight} {setup.server};"
        for address, weight in pool.weights.items()
    )
    upstream = f"{setup.front} upstream app {{ {setup.pool} {servers} }}"
    listen = f"listen 127.0.0.1:{port};"
    if pool.mode == "tcp":
        return f"stream {{ {upstream} server {{ {listen} proxy_pass app; }} }}"
    temp_paths = nginx_temp_paths(f"-{port}")
    return (
        f"http {{ access_log off; {temp_paths} {upstream}"
        f" server {{ {listen} location / {{ proxy_pass http://app; }} }} }}"
    )
