"""The fleets of tidegate, nginx with Redis, and HAProxy, all with the same limits."""

import json
import signal
import subprocess

from harness.bench import output, require
from harness.node import TOKEN
from harness.peers import haproxy_command, write_haproxy_config

from .client import Endpoint, Response, wait_for
from .fleet import MAX_EXTRA_NODES, Fleet, Proxy
from .lab import Command, Lab
from .model import GLOBAL, HOURLY
from .network import BACKENDS, REDIS_HOST

ADMIN_PORT = 9900


class Tidegate(Fleet):
    name, port = "tidegate", 8001
    consistency = "auto"

    def __init__(self, lab: Lab, size: int) -> None:
        super().__init__(lab, size)
        self.binary = lab.bench.binary
        # The settings of further routes, by name. Each is served at the path `/NAME`.
        self.extra_routes: dict[str, str] = {}
        self.extra_sections = ""
        self.token_file = lab.bench.write("token", TOKEN)
        output(self.binary, "keys", "generate", "--file", lab.bench.directory / "cluster.keys")

    def admin_host(self, number: int) -> str:
        """`tidegate apply` needs loopback, which the client reaches only in its own region."""
        return f"127.0.0.{number + 1}" if self.region(number) == 1 else self.front_host(number)

    def rules(self, listen: str) -> str:
        routes = "".join(
            f"""
      - name: {limit.name}
        match: {{ path: /{limit.name} }}
        upstream: app
        rate_limit: {{ limit: {limit.requests}, window: {limit.seconds}s, burst: {limit.burst},
          key: "{"rule" if limit is GLOBAL else "header:X-Key"}",
          headers: {json.dumps(limit.headers)}, consistency: {self.consistency} }}"""
            for limit in self.limits
        )
        for name, settings in self.extra_routes.items():
            routes += f"""
      - {{ name: {name}, match: {{ path: /{name} }}, backends: {BACKENDS}, {settings} }}"""
        return f"""
{self.extra_sections}
upstreams:
  - {{ name: app, backends: {BACKENDS}, health_check: {{ type: http, path: /healthz }} }}
rules:
  - name: web
    listen: "{listen}"
    protocol: http
    upstream: app
    routes:{routes}
"""

    def command(self, number: int) -> Command:
        config = f"""
workers: 1
admin: {{ listen: "{self.admin_host(number)}:{ADMIN_PORT}", token_file: token }}
cluster:
  node_name: node{number}
  bind_addr: "{self.peer_host(number)}:9090"
  peers: {[f"{self.peer_host(seed)}:9090" for seed in range(min(3, self.size))]}
  profile: {"wan" if self.lab.rtt_ms >= 50 else "lan"}
  keys_file: cluster.keys
  state_dir: state{number}
  shared_config: true{self.rules(f"{self.front_host(number)}:{self.port}")}"""
        return [self.binary, "run", self.lab.bench.write(f"tidegate{number}.yaml", config)]

    async def admin(self, node: Proxy, path: str) -> Response:
        endpoint = Endpoint(self.admin_host(node.number), ADMIN_PORT)
        response = await endpoint.get(path, f"Authorization: Bearer {TOKEN}")
        endpoint.close()
        return response

    async def metrics(self) -> str:
        """Returns the concatenated metrics of all serving nodes."""
        pages = [(await self.admin(node, "/metrics")).body for node in self.serving]
        require(all("tidegate_asks_total" in page for page in pages), "cannot read the metrics")
        return "\n".join(pages)

    async def is_ready(self, node: Proxy) -> bool:
        return (await self.admin(node, "/readyz")).status == 200

    async def start(self) -> None:
        await super().start()
        await self.wait_for_members("alive", self.size)

    async def wait_for_members(self, state: str, members: int) -> None:
        pending = list(self.serving)

        async def all_agree() -> bool:
            while pending:
                metrics = (await self.admin(pending[-1], "/metrics")).body
                if metric_sum(metrics, f'members{{state="{state}"') != members:
                    return False
                pending.pop()
            return True

        await wait_for(f"{members} {state} members", all_agree)

    def cli(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        url = f"http://{self.admin_host(self.serving[0].number)}:{ADMIN_PORT}"
        command: Command = [self.binary, *arguments, "--admin", url]
        environment = {"TIDEGATE_TOKEN_FILE": self.token_file}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


class OptimisticTidegate(Tidegate):
    name, consistency = "optimistic", "optimistic"


class ContainerTidegate(Tidegate):
    """Lacks the capability to raise the priority of its gossip thread, as in a container."""

    name = "container"

    def command(self, number: int) -> Command:
        return ["setpriv", "--bounding-set", "-sys_nice", *super().command(number)]


async def count_queries(fleet: Fleet) -> tuple[int, int]:
    """Returns the number of queries to owners so far, and how many of them no owner decided."""
    if not isinstance(fleet, Tidegate):
        return 0, 0
    metrics = await fleet.metrics()
    queries = metric_sum(metrics, "asks_total")
    granted = metric_sum(metrics, 'asks_total{result="granted"')
    refused = metric_sum(metrics, 'asks_total{result="refused"')
    return int(queries), int(queries - granted - refused)


def metric_sum(metrics: str, prefix: str) -> float:
    lines = (line for line in metrics.splitlines() if line.startswith(f"tidegate_{prefix}"))
    return sum(float(line.rpartition(" ")[2]) for line in lines)


LUA_LIMITER = """
local redis = require "nginx.redis"
local script = [[
  local rate, burst, time = tonumber(ARGV[1]), tonumber(ARGV[2]), redis.call("TIME")
  local now = time[1] + time[2] / 1e6
  local state = redis.call("HMGET", KEYS[1], "tokens", "at")
  local tokens = math.min(burst, (state[1] or burst) + (now - (state[2] or now)) * rate)
  if tokens < 1 then return {math.ceil((1 - tokens) / rate), 0} end
  redis.call("HSET", KEYS[1], "tokens", tokens - 1, "at", now)
  redis.call("EXPIRE", KEYS[1], math.ceil(burst / rate))
  return {0, math.floor(tokens - 1)}
]]
local sha = ngx.sha1_bin(script):gsub(".", function(c) return ("%02x"):format(c:byte()) end)
package.loaded.limiter = function(host, rate, burst, headers)
  local client, key = redis:new(), ngx.var.uri .. ngx.var.http_x_key
  assert(client:connect(host, 6379))
  local reply = client:evalsha(sha, 1, key, rate, burst)
    or assert(client:eval(script, 1, key, rate, burst))
  client:set_keepalive(60000, 256)
  if headers or reply[1] > 0 then
    ngx.header["RateLimit"] = '"limit";r=' .. reply[2]
  end
  if reply[1] > 0 then
    ngx.header["Retry-After"] = reply[1]
    return ngx.exit(429)
  end
end
"""


class NginxRedis(Fleet):
    name, port = "redis", 8002
    stop_signal = signal.SIGQUIT

    def __init__(self, lab: Lab, size: int) -> None:
        super().__init__(lab, size)
        options = ["--bind", REDIS_HOST, "--protected-mode", "no", "--save", ""]
        command: Command = ["redis-server", "--dir", lab.bench.directory, *options]
        self.redis = lab.spawn("redis-server", command)

    def cpu_seconds(self) -> float:
        return super().cpu_seconds() + self.redis.cpu_seconds()

    async def is_ready(self, node: Proxy) -> bool:
        return await node.front.serves(f"/{HOURLY.name}")

    def command(self, number: int) -> Command:
        locations = "".join(
            f"""location = /{limit.name} {{ proxy_pass http://app; access_by_lua_block {{
                require("limiter")("{REDIS_HOST}", {limit.rate}, {limit.burst},
                    {json.dumps(limit.headers)}) }} }}"""
            for limit in self.limits
        )
        http = f"""init_by_lua_block {{ {LUA_LIMITER} }}
            upstream app {{ {"".join(f"server {backend};" for backend in BACKENDS)} keepalive 64; }}
            proxy_http_version 1.1; proxy_set_header Connection "";
            server {{ listen {self.front_host(number)}:{self.port};
                location / {{ proxy_pass http://app; }} {locations} }}"""
        modules = ("ndk_http_module", "ngx_http_lua_module")
        return self.lab.nginx_command(f"nginx{number}", http, modules)


class Haproxy(Fleet):
    name, port = "haproxy", 8003

    def command(self, number: int) -> Command:
        # Peers cannot be discovered, so the list includes the nodes that autoscaling adds later.
        numbers = range(self.size + MAX_EXTRA_NODES)
        peers = "\n".join(f"  peer node{peer} {self.peer_host(peer)}:9091" for peer in numbers)
        servers = "\n".join(f"  server s{index} {host}" for index, host in enumerate(BACKENDS))
        config = f"""defaults
  mode http
  http-reuse always
  timeout connect 5s
  timeout client 60s
  timeout server 60s
peers mesh
{peers}
frontend web
  bind {self.front_host(number)}:{self.port}
  use_backend %[path,word(1,/)]
  default_backend app
backend app
{servers}
"""
        for limit in self.limits:
            period = round(limit.burst / limit.rate)
            config += f"""backend {limit.name}
  stick-table type string len 64 size 100k expire {2 * period}s peers mesh store gpc0_rate({period}s)
  http-request track-sc0 req.fhdr(x-key)
  http-request return status 429 if {{ sc0_gpc0_rate ge {limit.burst} }}
  http-request sc-inc-gpc0(0)
{servers}
"""
        file = self.lab.bench.directory / f"haproxy{number}.cfg"
        write_haproxy_config(file, config, max_connections=2000)
        return [*haproxy_command(file, local_peer=f"node{number}")]
