#!/usr/bin/env python3
"""Measures HTTP/3 reverse proxying, with ngtcp2 as the client and nginx as the HTTP/1.1 backend.

requests  One connection keeps 100 requests for a 3-byte response in flight. It sends 10,000
          requests for each of --seconds, and the backend must count all of them.
bulk      One connection downloads 100 MB for each of --seconds, and must receive every byte.
idle      A node accepts 100 connections and then 400 more, each with one request. The result is the
          growth of its anonymous resident memory per connection.

The first two cases compare CPU time with nginx, HAProxy and Caddy. All proxies use AES-128-GCM,
segmentation offload and persistent backend connections, and none logs or checks health. Each has
one worker, on a CPU that the client and the backend do not use. The proxies alternate, and the
result is the median of the per-round ratios, with their range.

Run the script in a network namespace with an MTU of 1,500, because path MTU discovery can otherwise
find the 64 KiB of the loopback interface:

    unshare -n sh -c 'ip link set lo up mtu 1500 && benches/http3.py target/release/tidegate'

The script needs Linux, Python 3.11, and the Debian packages iproute2 and ngtcp2-client. `nginx`,
`haproxy` and `caddy` on PATH must support HTTP/3, as nginx 1.30, HAProxy 3.2 and Caddy 2.11 do.
"""

import contextlib
import http.client
import os
from collections.abc import Callable, Iterator

from harness.bench import Bench, Row, find_number, main, output, ratio, require
from harness.node import Node, Server, free_port, run_server

STREAMS = 100
REQUESTS, MEGABYTES = 10_000, 100
WARM_CONNECTIONS, IDLE_CONNECTIONS, BATCH = 100, 400, 10
NGINX_SETTINGS = "access_log off; keepalive_requests 100000000;"
CIPHERS = "NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+AES-128-GCM"


def measure_requests(bench: Bench) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    backend, count = start_backend(bench), REQUESTS * bench.seconds

    def load(port: int) -> int:
        before = count_requests(backend)
        require(download(bench, port, "small") == 3, f"wrong response on port {port}")
        output(*client(port, "small", "--exit-on-all-streams-close", f"-n{count - 1}"))
        # The query for the count is a request too.
        served = count_requests(backend) - before - 1
        require(served == count, f"port {port} forwarded {served} of {count} requests")
        return count

    yield from compare(bench, "CPU per small request", backend, load)


def measure_bulk(bench: Bench) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    megabytes = MEGABYTES * bench.seconds
    os.truncate(bench.write("large", ""), megabytes * 10**6)

    def load(port: int) -> int:
        size = download(bench, port, "large")
        require(size == megabytes * 10**6, f"port {port} sent only {size} bytes")
        return megabytes

    yield from compare(bench, "CPU per downloaded MB", start_backend(bench), load)


def measure_idle(bench: Bench) -> Iterator[Row]:
    port, total = free_port(), WARM_CONNECTIONS + IDLE_CONNECTIONS
    write_certificate(bench)
    node = start_tidegate(bench, port, start_backend(bench))
    open_connections(bench, node, port, WARM_CONNECTIONS)
    before = node.megabytes("RssAnon")
    open_connections(bench, node, port, IDLE_CONNECTIONS)
    growth = (node.megabytes("RssAnon") - before) * 1e3
    active = node.metric("tidegate_connections_active")
    require(active == total, f"only {active:.0f} of {total} connections are open")
    yield Row("Memory per idle connection", f"{growth / IDLE_CONNECTIONS:.1f} KB", "At most 32 KB")


def compare(bench: Bench, name: str, backend: int, load: Callable[[int], int]) -> Iterator[Row]:
    require(" mtu 1500 " in output("ip", "link", "show", "lo"), "the MTU is not 1,500; see --help")
    write_certificate(bench)
    peers = {"nginx": start_nginx, "HAProxy": start_haproxy, "Caddy": start_caddy}
    proxies: dict[int, Server] = {}
    for start in (start_tidegate, *peers.values()):
        port = free_port()
        proxies[port] = start(bench, port, backend)
    costs, *baselines = bench.compare(proxies, load)
    for peer, baseline in zip(peers, baselines, strict=True):
        yield Row(f"{name}, × {peer}", ratio(costs, baseline), "At most 1")


def client(port: int, path: str, *options: str) -> list[str]:
    target = ("127.0.0.1", str(port), f"https://localhost:{port}/{path}")
    return ["gtlsclient", "-q", f"--ciphers={CIPHERS}", *options, *target]


def download(bench: Bench, port: int, path: str) -> int:
    """Returns the size of the response. The client's exit status does not report failures."""
    file = bench.directory / "downloads" / path
    file.parent.mkdir(exist_ok=True)
    file.write_bytes(b"")
    output(*client(port, path, "--exit-on-all-streams-close", f"--download={file.parent}"))
    return file.stat().st_size


def open_connections(bench: Bench, node: Node, port: int, count: int) -> None:
    command = client(port, "small", "--timeout=600s")
    for _ in range(count // BATCH):
        expected = node.metric("tidegate_requests_total") + BATCH
        for _ in range(BATCH):
            bench.stack.enter_context(run_server(bench.directory / "client.log", *command))
        node.wait_until(lambda: node.metric("tidegate_requests_total") == expected)


def count_requests(backend: int) -> int:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", backend)) as connection:
        connection.request("GET", "/status")
        return find_number(r"\d+ \d+ (\d+)", connection.getresponse().read().decode())


def write_certificate(bench: Bench) -> None:
    output(bench.binary, "certs", "--dir", bench.directory / "certs")
    files = (bench.directory / "certs" / name for name in ("server.crt", "server.key"))
    bench.write("server.pem", "".join(file.read_text() for file in files))


def start_backend(bench: Bench) -> int:
    port = free_port()
    bench.start_nginx(
        port,
        f"""http {{ {NGINX_SETTINGS} sendfile on; server {{
    listen 127.0.0.1:{port}; root {bench.directory};
    location /small {{ return 200 abc; }}
    location /status {{ stub_status; }}
}} }}""",
    )
    return port


def start_tidegate(bench: Bench, port: int, backend: int) -> Node:
    rules = f"""rules:
  - listen: "127.0.0.1:{port}"
    protocol: http
    tls: {{ cert: certs/server.crt, key: certs/server.key }}
    http3: true
    http: {{ max_streams: {STREAMS}, keep_alive: 10m }}
    backends: ["127.0.0.1:{backend}"]
    health_check: {{ type: none }}
"""
    return bench.start_node("node", rules)


def start_nginx(bench: Bench, port: int, backend: int) -> Server:
    sections = f"""http {{ {NGINX_SETTINGS}
    upstream app {{ server 127.0.0.1:{backend}; keepalive 256; keepalive_requests 100000000; }}
    server {{
        listen 127.0.0.1:{port} quic reuseport;
        ssl_certificate server.pem; ssl_certificate_key server.pem;
        quic_gso on; http3_max_concurrent_streams {STREAMS};
        proxy_http_version 1.1; proxy_set_header Connection "";
        proxy_buffers 8 64k; proxy_max_temp_file_size 0;
        location / {{ proxy_pass http://app; }}
    }}
}}"""
    return bench.start_nginx(port, sections)


def start_haproxy(bench: Bench, port: int, backend: int) -> Server:
    config = f"""listen site
    mode http
    bind quic4@127.0.0.1:{port} ssl crt {bench.directory}/server.pem alpn h3
    timeout connect 60s
    timeout client 60s
    timeout server 60s
    http-reuse always
    server app 127.0.0.1:{backend}
"""
    return bench.start_haproxy(port, config, max_connections=1000)


def start_caddy(bench: Bench, port: int, backend: int) -> Server:
    directory = bench.directory
    config = f"""{{
    admin off
    auto_https off
}}
https://:{port} {{
    bind 127.0.0.1
    tls {directory}/certs/server.crt {directory}/certs/server.key
    reverse_proxy 127.0.0.1:{backend} {{
        transport http {{
            keepalive_idle_conns_per_host 256
        }}
    }}
}}
"""
    variables = ("GOMAXPROCS=1", f"XDG_CONFIG_HOME={directory}", f"XDG_DATA_HOME={directory}")
    file = bench.write("Caddyfile", config)
    return bench.start_server(port, "env", *variables, "caddy", "run", "--config", file)


if __name__ == "__main__":
    main(__doc__, {"requests": measure_requests, "bulk": measure_bulk, "idle": measure_idle})
