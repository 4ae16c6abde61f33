"""Three MariaDB servers with asynchronous replication. The benchmark itself promotes a replica."""

import shutil
import signal
from contextlib import closing
from pathlib import Path
from typing import Any

from database import SERVERS, SqlDatabase, connect_to_mysql, wait
from processes import running, spawn, stop


class Mariadb(SqlDatabase):
    """As by default, every server starts without `read_only`. HAProxy has mysql-check, plus backups to get one writer."""

    port = 3306
    health_check = "{ type: mysql, user: tidegate, role: primary }"
    haproxy = "option mysql-check user tidegate"
    haproxy_backups = tuple(SERVERS[1:])

    def __init__(self) -> None:
        self.writer = SERVERS[0]
        shutil.chown(".", "mysql")
        for number, host in enumerate(SERVERS, 1):
            Path(f"{host}.cnf").write_text("\n".join((
                f"[mysqld] datadir={Path.cwd()}/{host} socket={Path.cwd()}/{host}.sock tmpdir={Path.cwd()} "
                f"bind_address={host} skip_name_resolve server_id={number} log_bin=binlog log_slave_updates "
                "innodb_log_file_size=8M innodb_buffer_pool_size=32M").split()))
            Path(host).mkdir()
            shutil.chown(host, "mysql")
            options = "--auth-root-authentication-method=normal --skip-log-bin"
            spawn("install", f"mariadb-install-db {defaults(host)} {options}", user="mysql").wait()
            self.start(host)
        self.administer(self.writer, "CREATE USER tidegate", "CREATE USER app", "GRANT ALL ON test.* TO app",
                        "CREATE TABLE test.writes (id char(32) PRIMARY KEY)")
        self.promote(self.writer)

    def start(self, host: str) -> None:
        spawn(host, f"mariadbd {defaults(host)}", user="mysql")
        wait(host, lambda: self.administer(host, "SELECT 1"))

    def connect(self, host: str, port: int) -> Any:
        # `read_only` does not apply to root.
        return connect_to_mysql(host, port, "app")

    def write(self, connection: Any, key: str) -> str:
        return str(self.query(f"INSERT INTO writes VALUES ('{key}') RETURNING @@bind_address", connection)[0])

    def primary(self) -> str:
        return self.writer

    def members(self) -> int:
        replicas = "SELECT id FROM information_schema.processlist WHERE command = 'Binlog Dump'"
        return 1 + len(self.administer(self.writer, replicas))

    def switch_over(self, old: str) -> None:
        """Kills the primary, and promotes the next server."""
        self.kill(old)
        self.promote(next(host for host in SERVERS if host in running))

    def promote(self, new: str) -> None:
        self.writer = new
        self.administer(new, "STOP SLAVE", "RESET SLAVE ALL", "SET GLOBAL read_only = OFF")
        for host in SERVERS:
            if host != new and host in running:
                source = f"master_host = '{new}', master_user = 'root', master_use_gtid = slave_pos"
                self.administer(host, "SET GLOBAL read_only = ON", "STOP SLAVE", f"CHANGE MASTER TO {source}", "START SLAVE")

    def shut_down(self, host: str) -> None:
        stop(host, signal.SIGTERM)

    def administer(self, host: str, *statements: str) -> list[Any]:
        """Runs the statements as root, and returns the result of the last one."""
        with closing(connect_to_mysql(host, self.port, "root")) as connection:
            return [self.query(statement, connection) for statement in statements][-1]


def defaults(host: str) -> str:
    return f"--defaults-file={Path.cwd()}/{host}.cnf"
