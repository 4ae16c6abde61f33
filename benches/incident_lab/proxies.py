"""The configuration of each proxy."""
import os
import shutil
from pathlib import Path
from typing import NamedTuple

from harness.peers import STREAM_MODULE, haproxy_command, nginx_command, write_haproxy_config, write_nginx_config

from .site import BACKEND_PORT, NAME_SERVER, PROXY_PORT, Site
from .stories import Incident

TIDEGATE = os.path.abspath(shutil.which(os.environ.get("TG_BIN", "tidegate")) or "tidegate")


class Run(NamedTuple):
    """One row of the table."""
    incident: Incident
    mode: str
    is_typical: bool
    extra: str  # More keys for tidegate's rule.

    def servers(self, site: Site, backup_format: str = "{} backup") -> list[str]:
        hosts = [site.name] if self.incident.ttl else [backend.address for backend in site.backends]
        servers = [f"{host}:{BACKEND_PORT}" for host in hosts]
        if site.state == "backup":
            servers[-1] = backup_format.format(servers[-1])
        return servers


def tidegate(run: Run, site: Site, folder: Path) -> list[list[str]]:
    """Like `haproxy` and `nginx`, writes the configuration and returns the commands that run it."""
    has_check = run.is_typical and "health_check" not in run.extra
    backends = ", ".join(run.servers(site, "{{ address: {}, backup: true }}"))
    sticky = {"cookie": "sticky: cookie,", "client": "balance: consistent_hash,"}.get(site.state, "")
    keys = f"backends: [{backends}], {sticky} {'health_check: { type: http, path: /healthz },' * has_check} {run.extra}"
    for node in site.nodes:
        cluster = (f"cluster: {{ node_name: n{node}, bind_addr: '{node}:9090', keys_file: ../cluster.keys,"
                   f" state_dir: ./state{node}, peers: {[f'{peer}:9090' for peer in site.nodes]} }}")
        (folder / f"{node}.yaml").write_text(f"""workers: 1
admin: {{ listen: '{node}:9900' }}
rules: [{{ name: web, listen: '{node}:{PROXY_PORT}', protocol: {run.mode}, {keys} }}]
{cluster if len(site.nodes) > 1 else ""}""")
    return [[TIDEGATE, "run", f"{node}.yaml"] for node in site.nodes]


def haproxy(run: Run, site: Site, folder: Path) -> list[list[str]]:
    lines = ["listen web", f"mode {run.mode}", f"bind {site.nodes[0]}:{PROXY_PORT}"]
    if run.is_typical:  # The connect timeout is tidegate's default. The common 5 s would outlast the clients.
        lines += ["timeout connect 2s", "timeout client 60s", "timeout server 60s", "retries 3", "option redispatch",
                  "option httpchk GET /healthz", "default-server check"]
    if site.state == "cookie":
        lines += ["cookie server insert indirect dynamic", "dynamic-cookie-key lab"]
    elif site.state == "client":
        lines += ["balance source", "hash-type consistent"]
    if run.is_typical and run.incident.ttl:
        lines += [f"server-template s {len(site.backends) // 2} {run.servers(site)[0]} resolvers dns init-addr none",
                  "resolvers dns", "parse-resolv-conf"]
    else:
        lines += [f"server s{number} {server}" for number, server in enumerate(run.servers(site))]
    file = folder / "haproxy.cfg"
    write_haproxy_config(file, "\n".join(lines) + "\n", max_connections=2000)
    return [haproxy_command(file)]


def nginx(run: Run, site: Site, folder: Path) -> list[list[str]]:
    upstream = "".join(f"server {server}; " for server in run.servers(site))
    if site.has_sessions:  # Open source nginx 1.22 has no sticky cookie.
        upstream = "hash $remote_addr consistent; " + upstream
    proxy = "proxy_pass http://app;" if run.mode == "http" else "proxy_pass app;"
    if run.is_typical and run.incident.ttl:
        proxy = f"resolver {NAME_SERVER} valid=5s; set $app {run.servers(site)[0]}; proxy_pass http://$app;"
    if run.is_typical:
        proxy += " proxy_connect_timeout 2s;"
    if run.is_typical and run.mode == "http":
        upstream, proxy = upstream + "keepalive 16;", proxy + " proxy_http_version 1.1; proxy_set_header Connection '';"
    top, proxy = ("http { access_log off;", f"location / {{ {proxy} }}") if run.mode == "http" else ("stream {", proxy)
    sections = f"{top} upstream app {{ {upstream} }} server {{ listen {site.nodes[0]}:{PROXY_PORT}; {proxy} }} }}"
    file = folder / "nginx.conf"
    write_nginx_config(file, sections, [STREAM_MODULE], max_connections=4000)
    return [nginx_command(file)]


PROXIES = {"tidegate": tidegate, "haproxy": haproxy, "nginx": nginx}
