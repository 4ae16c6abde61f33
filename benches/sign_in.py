#!/usr/bin/env python3
"""Measures the CPU time of a request with a sign-in session.

Three proxies admit the group `staff` and pass the user's address to the backend: tidegate with
`auth.oidc`, tidegate with `auth.jwt` and a cached token, and nginx with `auth_request` to
oauth2-proxy, whose two processes count together. Each session comes from a real sign-in. The result
is the median of the per-round ratios of CPU time per request, including the kernel, with their range.

small  The user is in 3 groups.
large  The user is in 200 groups, which have UUIDs as in Entra.

The script needs Linux, Python 3.11, oauth2-proxy, and the Debian packages iproute2, nginx, openssl
and wrk.
"""

import contextlib
import functools
import random
import secrets
import statistics
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import parse_qsl, urlencode, urlsplit

from harness.api import USER, Api, Handler, run_api
from harness.bench import PROXY_CPUS, Bench, Row, main, ratio, require, rules
from harness.node import TIMEOUT_SECONDS, Server, free_port
from harness.peers import nginx_temp_paths

CLIENT_ID, CLIENT_SECRET = "tools", secrets.token_hex()
MAX_RATIO = 1.2
MAX_REDIRECTS = 10
CLAIM_HEADERS = "claim_headers: { X-User: email }"
REQUIRE_CLAIMS = "require_claims: { groups: staff }"


@dataclass(frozen=True)
class ProxyWithHelper(Server):
    """A proxy whose CPU time includes that of its auth service."""

    helper: Server

    def cpu_seconds(self) -> float:
        return super().cpu_seconds() + self.helper.cpu_seconds()


class Provider(Handler):
    """Signs every browser in without a form. The authorization code is the nonce."""

    groups: list[str]

    def do_GET(self) -> None:
        url, issuer = urlsplit(self.path), issuer_of(self.server)
        if url.path == "/.well-known/openid-configuration":
            self.send_json(
                issuer=issuer,
                authorization_endpoint=f"{issuer}/authorize",
                token_endpoint=f"{issuer}/token",
                jwks_uri=f"{issuer}/jwks",
                response_types_supported=["code"],
                id_token_signing_alg_values_supported=["RS256"],
            )
        elif url.path == "/authorize":
            query = dict(parse_qsl(url.query))
            result = urlencode({"code": query["nonce"], "state": query["state"]})
            self.send_response(302)
            self.send_header("Location", f"{query['redirect_uri']}?{result}")
            self.send_header("Content-Length", "0")
            self.end_headers()
        else:
            super().do_GET()

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        self.send_json(
            token_type="Bearer",
            expires_in=3600,
            access_token=secrets.token_urlsafe(),
            refresh_token=secrets.token_urlsafe(),
            id_token=sign(self.server, self.groups, form["code"]),
        )


def issuer_of(api: Api) -> str:
    return f"http://127.0.0.1:{api.server_port}"


def sign(api: Api, groups: list[str], nonce: str) -> str:
    now = int(time.time())
    return api.sign_claims(
        {
            "iss": issuer_of(api),
            "aud": CLIENT_ID,
            "sub": USER,
            "iat": now,
            "exp": now + 3600,
            "nonce": nonce,
            "email": f"{USER}@example.com",
            "email_verified": True,
            "groups": groups,
        }
    )


def sign_in(port: int) -> str | None:
    """Follows the redirects of a sign-in. Returns the `Cookie` header, or None after an error."""
    url, cookies = f"http://127.0.0.1:{port}/", dict[str, tuple[str, str]]()
    for _ in range(MAX_REDIRECTS):
        target = urlsplit(url)
        pairs = (pair for path, pair in cookies.values() if target.path.startswith(path))
        headers = {"Accept": "text/html", "Sec-Fetch-Mode": "navigate", "Cookie": "; ".join(pairs)}
        connection = HTTPConnection("127.0.0.1", target.port or port, TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request("GET", f"{target.path}?{target.query}".rstrip("?"), headers=headers)
            response = connection.getresponse()
        for line in response.headers.get_all("Set-Cookie", []):
            pair, *attributes = line.split("; ")
            name, _, value = pair.partition("=")
            path = next((item[5:] for item in attributes if item.startswith("Path=")), "/")
            cookies[name] = (path, pair)
            if not value:
                del cookies[name]
        if response.status not in (302, 303):
            return f"Cookie: {headers['Cookie']}" if response.status == 200 else None
        url = response.headers["Location"]
    return None


def start_oauth2_proxy(bench: Bench, issuer: str, port: int, backend: int) -> Server:
    helper_port = free_port()
    helper = bench.start_server(
        helper_port,
        *("taskset", "-c", str(PROXY_CPUS[0]), "oauth2-proxy"),
        f"--http-address=127.0.0.1:{helper_port}",
        *("--provider=oidc", f"--oidc-issuer-url={issuer}", "--code-challenge-method=S256"),
        *(f"--client-id={CLIENT_ID}", f"--client-secret={CLIENT_SECRET}"),
        f"--redirect-url=http://127.0.0.1:{port}/oauth2/callback",
        *(f"--cookie-secret={secrets.token_hex(16)}", "--cookie-secure=false"),
        *("--insecure-oidc-skip-nonce=false", "--email-domain=*", "--allowed-group=staff"),
        *("--set-xauthrequest", "--upstream=static://202", "--request-logging=false"),
    )
    proxy = bench.start_nginx(
        port,
        f"""http {{
          access_log off; keepalive_requests 1000000000; {nginx_temp_paths()}
          large_client_header_buffers 4 32k; proxy_buffer_size 32k; proxy_buffers 4 32k;
          upstream app {{ server 127.0.0.1:{backend}; keepalive 64; keepalive_requests 1000000000; }}
          upstream auth {{ server 127.0.0.1:{helper_port}; keepalive 64; keepalive_requests 1000000000; }}
          proxy_http_version 1.1;
          server {{
            listen 127.0.0.1:{port};
            location /oauth2/ {{ proxy_pass http://auth; proxy_set_header Connection ""; }}
            location / {{
              auth_request /oauth2/auth;
              auth_request_set $user $upstream_http_x_auth_request_email;
              error_page 401 =302 http://127.0.0.1:{port}/oauth2/start;
              proxy_pass http://app;
              proxy_set_header Connection "";
              proxy_set_header Cookie "";
              proxy_set_header X-User $user;
            }}
          }}
        }}""",
    )
    return ProxyWithHelper(proxy.process, helper)


def measure(bench: Bench, group_count: int) -> Iterator[Row]:
    bench.reserve_proxy_cpu()
    generator = random.Random(1)
    groups = [str(uuid.UUID(bytes=generator.randbytes(16))) for _ in range(group_count - 1)]
    Provider.groups = [*groups, "staff"]
    api = bench.stack.enter_context(run_api(bench.directory, Provider))
    issuer, backend = issuer_of(api), bench.start_backend()
    session_port, jwt_port, peer_port = (free_port() for _ in range(3))
    bench.write("oidc.secret", CLIENT_SECRET)
    client = f"client_id: {CLIENT_ID}, client_secret_file: oidc.secret"
    oidc = f'auth: {{ oidc: {{ issuer: "{issuer}", {client}, {CLAIM_HEADERS} }} }}'
    # A session never reaches the backend, so the token must not either.
    jwt = (
        f'auth: {{ jwt: {{ issuer: "{issuer}", audience: {CLIENT_ID}, {CLAIM_HEADERS} }}, '
        "hide_credentials: true }"
    )
    proxies = {
        session_port: bench.start_node("oidc", rules(session_port, backend, oidc, REQUIRE_CLAIMS)),
        jwt_port: bench.start_node("jwt", rules(jwt_port, backend, jwt, REQUIRE_CLAIMS)),
        peer_port: start_oauth2_proxy(bench, issuer, peer_port, backend),
    }
    credentials = {jwt_port: f"Authorization: Bearer {sign(api, Provider.groups, 'none')}"}
    for port in (session_port, peer_port):
        proxies[port].wait_until(functools.partial(sign_in, port))
        credentials[port] = sign_in(port) or ""
        require(credentials[port].count("=") > 0, "a proxy admits a client without a session")

    session, token, peer = bench.compare(
        proxies, lambda port: bench.run_wrk(port, "-H", credentials[port])
    )
    name = f"CPU per request with {group_count} groups"
    median = statistics.median(a / b for a, b in zip(session, token, strict=True))
    target = f"At most {MAX_RATIO}"
    yield Row(f"{name}, × cached JWT", ratio(session, token), target, median > MAX_RATIO)
    yield Row(f"{name}, × nginx with oauth2-proxy", ratio(session, peer))


if __name__ == "__main__":
    cases = {
        "small": functools.partial(measure, group_count=3),
        "large": functools.partial(measure, group_count=200),
    }
    main(__doc__, cases, rounds=15, accepts_check=True)
