"""The rules that a cluster and a standalone node share, and the traffic that fills their state."""

import socket
import ssl

import services
from node import TIMEOUT_SECONDS, Node
from releases import Release
from sandbox import GATEWAY

LIMITED_PORT, WEB_PORT, API_PORT, DB_PORT, TLS_PORT = 7001, 8000, 8001, 5432, 443


def backends(*ports: int) -> str:
    return ", ".join(f'"{GATEWAY}:{port}"' for port in ports)


def rules(release: Release) -> str:
    """The entries of `rules`. They reference `plans.txt`."""
    text = f"""\
  - name: limited
    listen: "0.0.0.0:{LIMITED_PORT}"
    backends: [{backends(8081)}]
    rate_limit: {{ limit: 40, window: 30d }}
"""
    if release.since("0.2.0-ab06381"):
        text += f"""\
  - name: web
    listen: "0.0.0.0:{WEB_PORT}"
    protocol: http
    backends: [{backends(8081, 8082, 8083)}]
    sticky: {{ by: cookie, ttl: 1h }}
    routes:
      - name: app
        match: {{ path_prefix: /app }}
        groups:
          - {{ weight: 90, backends: [{backends(8084)}] }}
          - {{ weight: 10, backends: [{backends(8085)}] }}
"""
    if release.since("0.2.0-2e5edc43"):
        text += f"""\
  - name: api
    listen: "0.0.0.0:{API_PORT}"
    protocol: http
    cache: true
    routes:
      - name: quota
        match: {{ path_prefix: /quota }}
        backends: [{backends(8081)}]
        rate_limit: {{ key: "header:X-Key", limit: 60, window: 30d, overrides_file: plans.txt }}
      - name: window
        match: {{ path_prefix: /window }}
        backends: [{backends(8081)}]
        rate_limit: {{ type: fixed_window, limit: 50, window: 30d }}
      - name: local
        match: {{ path_prefix: /local }}
        backends: [{backends(8081)}]
        rate_limit: {{ scope: node, limit: 30, window: 30d }}
"""
    if release.since("0.3.0"):
        text += f"""\
      - name: plans
        match: {{ path_prefix: /plans }}
        backends: [{backends(8081)}]
        auth:
          jwt:
            issuer: "{services.ISSUER}"
            audience: api
            jwks_url: "{services.ISSUER}/jwks"
            tls: {{ insecure_skip_verify: true }}
        rate_limit:
          key: user
          limit: 20
          window: 30d
          plan: "claim:plan"
          plans: {{ paid: {{ limit: 90 }} }}
"""
    if release.since("0.6.0"):
        # Nothing listens on the first port, so the second backend becomes the active one.
        text += f"""\
  - name: db
    listen: "0.0.0.0:{DB_PORT}"
    balance: active_standby
    backends: [{backends(8099, 8082)}]
"""
    return text


def overrides_file(gold_limit: int) -> str:
    return f'# Customers\ngold-key {gold_limit}\n"trial key" limit=5 window=1d\n'


def use_quotas(*nodes: Node) -> None:
    """Spreads requests over `nodes`. The tests expect these counts."""
    release = nodes[0].release
    if not release.since("0.2.0-2e5edc43"):
        return
    requests: list[tuple[int, str, dict[str, str], int]] = [
        (LIMITED_PORT, "/", {}, 3),
        (API_PORT, "/quota", {"X-Key": "basic-key"}, 5),
        (API_PORT, "/quota", {"X-Key": "gold-key"}, 7),
        (API_PORT, "/quota", {"X-Key": "reset-key"}, 3),
        (API_PORT, "/window", {}, 4),
    ]
    if release.since("0.3.0"):
        for user, plan, count in [("alice", "paid", 6), ("bob", "free", 2)]:
            headers = {"Authorization": f"Bearer {services.jwt(user, plan)}"}
            requests.append((API_PORT, "/plans", headers, count))
    for port, path, headers, count in requests:
        for index in range(count):
            nodes[index % len(nodes)].request(port, path, headers)
    for _ in range(2):
        nodes[0].request(API_PORT, "/local", {})
    nodes[0].admin("limits reset reset-key --rule api/quota")


def save_cookie(node: Node) -> str:
    """Writes a new sticky cookie to `cookie.txt`, and returns the address of its backend."""
    response = node.request(WEB_PORT, "/", {})
    node.write("cookie.txt", response.headers["Set-Cookie"].split(";")[0] + "\n")
    return response.headers["X-Backend"]


def served_serial(node: Node, name: str) -> str:
    """The serial number of the certificate that `node` serves for `name`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with (
        socket.create_connection((node.address, TLS_PORT), TIMEOUT_SECONDS) as connection,
        context.wrap_socket(connection, server_hostname=name) as session,
    ):
        return services.serial(session.getpeercert(binary_form=True) or b"")
