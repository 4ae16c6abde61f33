"""Three PostgreSQL servers that Patroni manages, with the leader lock in etcd."""

import json
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psutil
import psycopg2

from database import SERVERS, SqlDatabase, wait
from processes import frozen, spawn, stop


class Patroni(SqlDatabase):
    """HAProxy has the settings of Patroni's haproxy.cfg. The leader's lease is 20 s instead of 30 s."""

    port = 5432
    health_check = "{ type: patroni, role: primary }"
    haproxy = "option httpchk GET /primary\ntimeout check 5s\ndefault-server port 8008 inter 3s"

    def __init__(self) -> None:
        shutil.chown(".", "postgres")
        spawn("etcd", "etcd --data-dir etcd --enable-v2")
        for host in SERVERS:
            Path(f"{host}.yaml").write_text(json.dumps({
                "scope": "db", "name": host, "etcd": {"host": "127.0.0.1:2379"}, "watchdog": {"mode": "off"},
                "restapi": {"listen": f"{host}:8008", "connect_address": f"{host}:8008"},
                "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9}},
                "postgresql": {
                    "listen": f"{host}:5432", "connect_address": f"{host}:5432", "use_pg_rewind": True,
                    "data_dir": os.path.abspath(host), "pgpass": os.path.abspath(f"{host}.pgpass"),
                    "bin_dir": str(max(Path("/usr/lib/postgresql").glob("*/bin"))),
                    "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "copy"}},
                    "pg_hba": ["host all,replication all 127.0.0.0/8 trust"], "basebackup": {"checkpoint": "fast"},
                    "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"}}}))
            self.start(host)
        wait("a primary", lambda: self.query("CREATE TABLE writes (id text)") == [])

    def start(self, host: str) -> None:
        spawn(host, f"patroni {host}.yaml", user="postgres")

    def kill(self, host: str) -> None:
        stop(host)
        postmaster(host).kill()

    def processes(self, host: str) -> list[psutil.Process]:
        return [*super().processes(host), postmaster(host), *postmaster(host).children()]

    def connect(self, host: str, port: int) -> Any:
        connection = psycopg2.connect(host=host, port=port, user="postgres", gssencmode="disable")
        connection.autocommit = True
        return connection

    def write(self, connection: Any, key: str) -> str:
        return str(self.query(f"INSERT INTO writes VALUES ('{key}') RETURNING inet_server_addr()", connection)[0])

    def primary(self) -> str:
        return str(json.load(urlopen("http://127.0.0.1:2379/v2/keys/service/db/leader"))["node"]["value"])

    def members(self) -> int:
        # A base backup also streams, and Patroni promotes only a replica that it lists as running.
        streaming = self.query("SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'")
        members = json.load(urlopen(f"http://{self.primary()}:8008/cluster"))["members"]
        return 1 + sum(member["name"] in streaming and member["state"] in ("running", "streaming") for member in members)

    def switch_over(self, old: str) -> None:
        urlopen(f"http://{old}:8008/switchover", json.dumps({"leader": old}).encode()).close()

    def restart_primary(self, checkpoint_seconds: float) -> None:
        """Does what `patronictl restart` does. A frozen checkpointer stands in for a large amount of dirty data."""
        host = self.primary()
        [pid] = self.query("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
        with ThreadPoolExecutor() as pool, frozen([psutil.Process(pid)]):
            response = pool.submit(urlopen, f"http://{host}:8008/restart", b"{}")
            time.sleep(checkpoint_seconds)
        response.result().close()


def postmaster(host: str) -> psutil.Process:
    return psutil.Process(int(Path(host, "postmaster.pid").read_text().split()[0]))
