"""The operations that the benchmark needs from a replicated database with three servers."""

import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import psutil
import psycopg2
import pymysql
import redis

from processes import running, stop

SERVERS = ["127.0.3.1", "127.0.3.2", "127.0.3.3"]
ERRORS = (OSError, psycopg2.Error, pymysql.Error, redis.RedisError)


class Database(ABC):
    """The constructor of a subclass sets up and starts the servers in the working directory."""

    port: int
    health_check: str  # As in docs/databases.md.
    haproxy: str  # Lines for HAProxy's `listen` section.
    haproxy_backups: tuple[str, ...] = ()

    @abstractmethod
    def start(self, host: str) -> None:
        """Starts a server with the data that it already has."""

    @abstractmethod
    def connect(self, host: str, port: int) -> Any:
        """Opens a connection that commits each write."""

    @abstractmethod
    def write(self, connection: Any, key: str) -> str:
        """Stores the key and returns the address of the server that acknowledged it."""

    @abstractmethod
    def stored(self) -> set[str]:
        """Returns the keys on the primary."""

    @abstractmethod
    def primary(self) -> str:
        """Returns the address of the server that a new balancer should write to."""

    @abstractmethod
    def members(self) -> int:
        """Counts the primary and the servers that replicate with it."""

    @abstractmethod
    def switch_over(self, old: str) -> None:
        """Performs a planned failover."""

    def kill(self, host: str) -> None:
        stop(host)

    def processes(self, host: str) -> list[psutil.Process]:
        return [psutil.Process(running[host].pid)]


class SqlDatabase(Database):
    def query(self, sql: str, connection: Any = None) -> list[Any]:
        """Returns the last column of each row. Without a connection, it queries the primary."""
        if connection is None:
            with closing(self.connect(self.primary(), self.port)) as direct:
                return self.query(sql, direct)
        with connection.cursor() as cursor:
            cursor.execute(sql)
            return [row[-1] for row in cursor.fetchall()] if cursor.description else []

    def stored(self) -> set[str]:
        return set(self.query("SELECT id FROM writes"))


def connect_to_mysql(host: str, port: int, user: str) -> Any:
    return pymysql.connect(host=host, port=port, user=user, database="test", autocommit=True)


def wait(what: str, condition: Callable[[], object]) -> None:
    for _ in range(240):
        with suppress(*ERRORS):
            if condition():
                return
        time.sleep(0.5)
    sys.exit(f"Timed out waiting for {what}. The logs are in {Path.cwd()}")
