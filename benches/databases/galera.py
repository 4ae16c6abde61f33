"""Three MariaDB servers in a Galera cluster. All of them accept writes."""

import re
import shutil
import signal
import time
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pymysql

from database import ERRORS, SERVERS, SqlDatabase, connect_to_mysql, wait
from firewall import dropping
from processes import running, spawn, stop

RSYNC_PORT = 4444
DONOR, SYNCED = 2, 4  # Values of wsrep_local_state.
# mysql-check does not notice a donor, but clustercheck does. The timing is from OpenStack's High Availability Guide.
CLUSTERCHECK = "option httpchk\ndefault-server port 9200 inter 2s rise 2 fall 5"


class Galera(SqlDatabase):
    """HAProxy has Galera's mysql-check, plus backups to get one writer. A switchover restarts that writer."""

    port = 3306
    health_check = "{ type: mysql, user: tidegate, role: primary }"
    haproxy = "option mysql-check user tidegate"
    haproxy_backups = tuple(SERVERS[1:])

    def __init__(self) -> None:
        shutil.chown(".", "mysql")
        for host in SERVERS:
            Path(f"{host}.cnf").write_text("\n".join((
                f"[mysqld] datadir={Path.cwd()}/{host} socket={Path.cwd()}/{host}.sock tmpdir={Path.cwd()} "
                f"bind_address={host} skip_name_resolve binlog_format=ROW innodb_autoinc_lock_mode=2 "
                "innodb_log_file_size=8M innodb_buffer_pool_size=32M wsrep_provider=/usr/lib/galera/libgalera_smm.so "
                f"wsrep_cluster_address=gcomm://{','.join(SERVERS)} wsrep_node_address={host} wsrep_node_name={host} "
                f"wsrep_provider_options='gmcast.listen_addr=tcp://{host}:4567;gcache.size=16M'").split()))
            Path(host).mkdir()
            shutil.chown(host, "mysql")
            Thread(target=ThreadingHTTPServer((host, 9200), Clustercheck).serve_forever, daemon=True).start()
        first = f"--defaults-file={Path.cwd()}/{SERVERS[0]}.cnf"
        spawn("install", f"mariadb-install-db {first} --auth-root-authentication-method=normal", user="mysql").wait()
        spawn(SERVERS[0], f"mariadbd {first} --wsrep-on --wsrep-new-cluster", user="mysql")
        wait("the first server", lambda: self.query("CREATE TABLE writes (id char(32) PRIMARY KEY)") == [])
        self.query("CREATE USER tidegate")
        for host in SERVERS[1:]:
            self.start(host)

    def start(self, host: str) -> None:
        command = server_command(host)
        if Path(host, "grastate.dat").exists():  # As the systemd unit does.
            spawn(host, f"{command} --wsrep-recover", user="mysql").wait()
            position = re.findall(r"Recovered position: (\S+)", Path(f"{host}.log").read_text())[-1]
            command += f" --wsrep-start-position={position}"
        spawn(host, command, user="mysql")
        wait(host, lambda: self.query("SHOW STATUS LIKE 'wsrep_ready'", self.connect(host, self.port)) == ["ON"])

    def connect(self, host: str, port: int) -> Any:
        return connect_to_mysql(host, port, "root")

    def write(self, connection: Any, key: str) -> str:
        return str(self.query(f"INSERT INTO writes VALUES ('{key}') RETURNING @@wsrep_node_name", connection)[0])

    def primary(self) -> str:
        return next(host for host in SERVERS if host in running)

    def members(self) -> int:
        return int(self.query("SHOW STATUS LIKE 'wsrep_cluster_size'")[0])

    def switch_over(self, old: str) -> None:
        stop(old, signal.SIGTERM)
        self.start(old)

    def replace_last_server(self, transfer_seconds: float) -> None:
        """Starts an empty server, which copies the writer's data with rsync. A slow link stands in for a large database."""
        donor, joiner = self.primary(), SERVERS[-1]
        stop(joiner, signal.SIGTERM)
        shutil.rmtree(joiner)
        Path(joiner).mkdir()
        shutil.chown(joiner, "mysql")
        with dropping(f"tcp dport {RSYNC_PORT} limit rate over 100 kbytes/second"):
            spawn(joiner, f"{server_command(joiner)} --wsrep-sst-donor={donor}", user="mysql")
            wait("the transfer", lambda: local_state(donor) == DONOR)
            time.sleep(transfer_seconds)
        wait(joiner, lambda: local_state(joiner) == SYNCED)

    def lock_writer(self, seconds: float) -> None:
        """Holds a backup's read lock. The transfer method does not block, so the settings do not reveal the lock."""
        with closing(self.connect(self.primary(), self.port)) as backup:
            self.query("SET GLOBAL wsrep_sst_method = mariabackup", backup)
            self.query("FLUSH TABLES WITH READ LOCK", backup)
            time.sleep(seconds)
            self.query("UNLOCK TABLES", backup)
            self.query("SET GLOBAL wsrep_sst_method = rsync", backup)


class Clustercheck(BaseHTTPRequestHandler):
    """Responds with 200 while the server is synced, like the `clustercheck` script, which Debian does not ship."""

    def do_OPTIONS(self) -> None:
        self.send_response_only(200 if local_state(self.connection.getsockname()[0]) == SYNCED else 503)
        self.end_headers()


def server_command(host: str) -> str:
    return f"mariadbd --defaults-file={Path.cwd()}/{host}.cnf --wsrep-on"


def local_state(host: str) -> int | None:
    with suppress(*ERRORS), closing(pymysql.connect(host=host, user="root")) as connection:
        cursor = connection.cursor()
        cursor.execute("SHOW STATUS LIKE 'wsrep_local_state'")
        return int(cursor.fetchall()[0][1])
    return None
