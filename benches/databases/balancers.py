"""Configures and runs the balancers. Each host has one tidegate node and one HAProxy process."""

import json
import shlex
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path

from database import SERVERS, Database
from harness.peers import haproxy_command, write_haproxy_config
from processes import spawn, stop

HOSTS = ["127.0.2.1", "127.0.2.2", "127.0.2.3"]
PORTS = {"tidegate": 7001, "haproxy": 7002, "haproxy+peers": 7003}
PROGRAMS = ["tidegate", "haproxy"]
FIRST_GID = 61000  # The firewall recognizes a host's processes by their group.


@contextmanager
def balancers(database: Database, hosts: list[str], haproxy_check: str) -> Iterator[None]:
    """Runs new balancers, which have no stored state."""
    if not Path("keys").exists():
        spawn("keys", '"$TG_BIN" keys generate --file keys').wait()
    for host in hosts:
        Path(f"tidegate-{host}.yaml").write_text(tidegate_config(database, host, hosts))
        sections = haproxy_config(database, host, hosts, haproxy_check)
        write_haproxy_config(Path(f"haproxy-{host}.cfg"), sections, max_connections=100)
    if spawn("check", f'"$TG_BIN" check tidegate-{hosts[0]}.yaml').wait():
        sys.exit(Path("check.log").read_text())
    for program, host in product(PROGRAMS, hosts):
        start(program, host)
    yield
    for program, host in product(PROGRAMS, hosts):
        stop(f"{program}-{host}")


def restart_first(program: str) -> None:
    """Restarts a program on the first host, as a service manager does."""
    stop(f"{program}-{HOSTS[0]}", signal.SIGTERM)
    start(program, HOSTS[0])


def start(program: str, host: str) -> None:
    name = f"{program}-{host}"
    if program == "tidegate":
        command = f'"$TG_BIN" run {name}.yaml'
    else:
        command = shlex.join(haproxy_command(Path(f"{name}.cfg"), local_peer=host))
    spawn(name, command, group=FIRST_GID + HOSTS.index(host))


def tidegate_config(database: Database, host: str, hosts: list[str]) -> str:
    config = f"""\
workers: 1
shutdown_timeout: 1s
state_dir: {tempfile.mkdtemp(dir=Path.cwd())}
admin: {{ listen: "{host}:9900" }}
rules:
  - name: writes
    listen: "{host}:{PORTS['tidegate']}"
    backends: {json.dumps([f"{server}:{database.port}" for server in SERVERS])}
    health_check: {database.health_check}
"""
    if len(hosts) > 1:
        cluster = {"enabled": True, "bind_addr": f"{host}:9090", "node_name": f"node{host[-1]}", "keys_file": "keys",
                   "peers": [f"{peer}:9090" for peer in hosts]}
        config += f"cluster: {json.dumps(cluster)}\n"
    return config


def haproxy_config(database: Database, host: str, hosts: list[str], check: str) -> str:
    lines = ["defaults", "mode tcp", "retries 2", "timeout connect 4s",
             "timeout client 30m", "timeout server 30m", "peers all", *(f"peer {peer} {peer}:9091" for peer in hosts)]
    for name in "haproxy", "haproxy+peers":
        lines += [f"listen port{PORTS[name]}", f"bind {host}:{PORTS[name]}", check]
        for server in SERVERS:
            backup = " backup" if server in database.haproxy_backups else ""
            lines.append(f"server {server} {server}:{database.port} check on-marked-down shutdown-sessions{backup}")
        if name == "haproxy+peers":
            lines += ["stick-table type integer size 2 peers all", "stick on int(1)"]
    return "\n".join(lines) + "\n"
