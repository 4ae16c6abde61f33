#!/usr/bin/python3
"""Compares tidegate with HAProxy in front of Redis with Sentinel, Patroni, Galera and replicated MariaDB.

All balancers serve the same three servers concurrently. tidegate has the settings of docs/databases.md, and
`haproxy+peers` adds a shared stick table. Each kind of balancer gets 10 writes per second from three pools. A pool has
one connection that lasts until it breaks, and one that is replaced every 2 s.

Scenarios:
  switchover   A planned failover. For Galera, the writer restarts.
  kill         The primary is killed. It starts again in the event `return`.
  unreachable  One balancer cannot reach the primary for 20 s.
  restart      One balancer restarts.
  stall        The primary freezes for 4 s.
  pair         Redis only. The primary and a replica are killed (`pair_kill`), and return together (`pair_return`).
  checkpoint   Patroni only. The primary restarts after a checkpoint of 15 s.
  join         Galera only. A new server copies the writer's data for 20 s, which blocks its writes.
  backup       Galera only. A backup holds a read lock on the writer for 20 s.
  outdated     MariaDB's only scenario. After a failover (`promotion`), the former primary boots writable, and the new
               primary is stopped for 8 s.

Columns:
  stalled_s      Seconds without an acknowledged write on the worst balancer, in gaps above 1 s
  failed         Writes that got an error, or waited 2 s for their connection
  lost           Acknowledged writes that the final primary does not have
  lost_sessions  How often one of the three long-lived connections broke
  split_s        Seconds during which more than one server acknowledged writes
  recovered      Whether all writes of the last 3 s succeeded

The script needs root, Python 3.11 and these Debian packages: haproxy nftables redis-server postgresql patroni
etcd-server mariadb-server python3-etcd python3-psutil python3-psycopg2 python3-pymysql python3-redis. It runs in
namespaces of its own.
"""

import argparse
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable
from contextlib import chdir
from pathlib import Path
from typing import NoReturn

sys.path.append(str(Path(__file__).resolve().parent.parent))  # The directory that contains `harness`.

from balancers import HOSTS
from database import SERVERS, Database
from galera import Galera
from mariadb import Mariadb
from patroni import Patroni
from processes import running, stop
from report import Measurement, missed_targets
from scenarios import SCENARIOS, run
from sentinel import Redis

DATABASES: dict[str, Callable[[], Database]] = {"redis": Redis, "patroni": Patroni, "galera": Galera, "mariadb": Mariadb}
COLUMNS = ["database", "event", "balancer", *Measurement._fields]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="test this tidegate binary")
    parser.add_argument("--databases", nargs="+", default=DATABASES, choices=DATABASES, help="run only these databases")
    parser.add_argument("--scenarios", nargs="+", default=SCENARIOS, choices=SCENARIOS, help="run only these scenarios")
    parser.add_argument("--nodes", type=int, default=3, choices=[1, 3], help="run this many balancers of each kind")
    parser.add_argument("--check", action="store_true", help="fail if tidegate misses a target in report.py")
    parser.add_argument("--json", action="store_true", help="print one JSON object per row")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if not arguments.isolated:
        restart_in_namespaces(arguments.binary)
    if not arguments.json:
        print_cells(COLUMNS)
    misses = []
    for name in arguments.databases:
        with chdir(directory := tempfile.mkdtemp(prefix=f"databases-{name}-")):
            missed = compare(name, arguments)
        if missed and arguments.check:
            misses += [*missed, f"The logs are in {directory}"]
        else:
            shutil.rmtree(directory)
    if misses:
        sys.exit("\n".join(misses))


def compare(name: str, arguments: argparse.Namespace) -> list[str]:
    """Prints the rows of one database, and returns the targets that tidegate missed."""
    database = DATABASES[name]()
    misses = []
    for scenario in arguments.scenarios:
        if not isinstance(database, SCENARIOS[scenario].applies_to):
            continue
        for event, results in run(database, SCENARIOS[scenario], HOSTS[:arguments.nodes]).items():
            for balancer, measurement in results.items():
                cells = [name, event, balancer, *measurement]
                if arguments.json:
                    print(json.dumps(dict(zip(COLUMNS, cells))), flush=True)
                else:
                    print_cells(cells)
            haproxies = results["haproxy"], results["haproxy+peers"]
            for miss in missed_targets(name, event, arguments.nodes, results["tidegate"], *haproxies):
                misses.append(f"{name}, {event}: {miss}")
    for host in SERVERS:
        database.kill(host)
    for process in list(running):
        stop(process)
    return misses


def restart_in_namespaces(binary: Path) -> NoReturn:
    """The PID namespace ends all servers when the script exits, and its shell reaps orphans."""
    script = 'ip link set lo up && mount -t tmpfs tmpfs /dev/shm && "$@" --isolated; exit $?'
    environment = {"PATH": "/usr/sbin:/usr/bin", "TG_BIN": str(binary.resolve())}
    os.execvpe("unshare", ["unshare", "--net", "--ipc", "--pid", "--kill-child", "--mount-proc",
                           "sh", "-c", script, "sh", sys.executable, *sys.argv], environment)


def print_cells(cells: Iterable[object]) -> None:
    print(" ".join(f"{cell!s:13}" for cell in cells).rstrip(), flush=True)


if __name__ == "__main__":
    main()
