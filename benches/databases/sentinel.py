"""Three Redis servers, each with a Sentinel."""

import re
from pathlib import Path
from typing import Any

import redis

from database import SERVERS, Database, wait
from processes import spawn


class Redis(Database):
    """HAProxy checks for `role:master` every second."""

    port = 6379
    health_check = "{ type: redis, role: primary }"
    haproxy = "option tcp-check\ntcp-check send INFO\\n\ntcp-check expect string role:master\ndefault-server inter 1s"

    def __init__(self) -> None:
        self.sentinel: Any = redis.Redis(SERVERS[0], 26379, decode_responses=True)
        for host in SERVERS:
            Path(f"{host}.conf").write_text(
                f"bind {host}\nreplica-announce-ip {host}\ndbfilename {host}.rdb\nrepl-diskless-sync-delay 0\n"
                + (f"replicaof {SERVERS[0]} 6379\n" if host != SERVERS[0] else ""))
            self.start(host)
        wait("replicas", lambda: redis.Redis(SERVERS[0]).info()["connected_slaves"] == 2)
        for host in SERVERS:
            Path(f"sentinel-{host}.conf").write_text(
                f"bind {host}\nsentinel announce-ip {host}\nsentinel monitor db {SERVERS[0]} 6379 2\n"
                "sentinel down-after-milliseconds db 5000\nsentinel failover-timeout db 10000\n")
            spawn(f"sentinel-{host}", f"redis-server sentinel-{host}.conf --sentinel")

    def start(self, host: str) -> None:
        spawn(host, f"redis-server ./{host}.conf")

    def connect(self, host: str, port: int) -> Any:
        return redis.Redis(host, port, decode_responses=True, single_connection_client=True)

    def write(self, connection: Any, key: str) -> str:
        script = "redis.call('SADD', 'writes', ARGV[1]) return redis.call('INFO', 'server')"
        return str(re.findall(r"/([\d.]+)\.conf", connection.eval(script, 0, key))[0])

    def primary(self) -> str:
        return str(self.sentinel.sentinel_get_master_addr_by_name("db")[0])

    def members(self) -> int:
        return 1 + int(self.connect(self.primary(), self.port).info()["connected_slaves"])

    def switch_over(self, old: str) -> None:
        self.sentinel.execute_command("SENTINEL FAILOVER", "db")
        wait("a new primary", lambda: self.primary() != old)

    def stored(self) -> set[str]:
        return set(self.connect(self.primary(), self.port).smembers("writes"))
