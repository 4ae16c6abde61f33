#!/usr/bin/env python3
"""Measures the CPU time and memory of operations on large configurations.

docs/internals/benchmarks.md describes the method. The script needs Linux and Python 3.10.
"""

import argparse
import contextlib
import http.client
import json
import resource
import secrets
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

SHAPES = ("hosts", "paths", "backends")
IDLE_SECONDS = 6
TIMEOUT_SECONDS = 300
TOKEN = secrets.token_hex()

Results = dict[str, float]


@dataclass(frozen=True)
class Case:
    shape: str
    size: int
    check: str
    listen_port: int
    backend_port: int

    def rules(self, revision: int) -> str:
        """Returns the `rules` section. Revisions differ in the address of the last backend."""
        lines = [
            "rules:",
            "  - name: web",
            f'    listen: "127.0.0.1:{self.listen_port}"',
            "    protocol: http",
            f"    health_check: {{ type: {self.check} }}",
            "    backends:" if self.shape == "backends" else "    routes:",
        ]
        for index, number in enumerate([*range(self.size - 1), self.size + revision]):
            item = f'"127.1.{number // 250}.{number % 250 + 1}:{self.backend_port}"'
            if self.shape == "hosts":
                item = f"{{ match: {{ host: site{index}.test }}, backends: [{item}] }}"
            elif self.shape == "paths":
                item = f"{{ match: {{ path_prefix: /app{index} }}, backends: [{item}] }}"
            lines.append(f"      - {item}")
        return "\n".join(lines) + "\n"


@dataclass(frozen=True)
class Node:
    process: subprocess.Popen[bytes]
    admin_port: int

    def get(self, path: str) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", self.admin_port, TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request("GET", path, headers={"Authorization": f"Bearer {TOKEN}"})
            response = connection.getresponse()
            if response.status != 200:
                raise ConnectionError(f"{path} returned {response.status}")
            return response.read()

    def is_ready(self) -> bool:
        try:
            self.get("/readyz")
        except ConnectionError:
            return False
        return True

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError("the node has exited or timed out")
            time.sleep(0.05)

    def cpu_seconds(self) -> float:
        # This is the clock ID that clock_getcpuclockid(3) returns.
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def cpu_during(self, operation: Callable[[], object]) -> float:
        start = self.cpu_seconds()
        operation()
        return self.cpu_seconds() - start

    def megabytes(self, field: str) -> float:
        words = Path(f"/proc/{self.process.pid}/status").read_text().split()
        return int(words[words.index(f"{field}:") + 1]) * 1024 / 1e6


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def start_backends() -> int:
    """Accepts and closes connections on every loopback address, and returns the port."""
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
    listener.bind(("0.0.0.0", 0))
    listener.listen(65535)

    def serve() -> None:
        while True:
            listener.accept()[0].close()

    threading.Thread(target=serve, daemon=True).start()
    return int(listener.getsockname()[1])


def run_command(*command: str | Path) -> float:
    """Runs a command to completion, and returns its CPU time."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def write_config(file: Path, admin_port: int, sections: str) -> None:
    token_file = file.with_name("token")
    if not token_file.exists():
        token_file.write_text(TOKEN)
    draft = file.with_suffix(".new")
    draft.write_text(
        f'workers: 1\nadmin: {{ listen: "127.0.0.1:{admin_port}", token_file: token }}\n'
        f'log: {{ level: "error,tidegate::node::reload=info" }}\n{sections}'
    )
    draft.replace(file)


@contextlib.contextmanager
def run_node(binary: Path, file: Path, admin_port: int) -> Iterator[Node]:
    log_file = file.with_suffix(".log")
    with (
        log_file.open("wb") as log,
        subprocess.Popen([binary, "run", file], stdout=log, stderr=log) as process,
    ):
        try:
            node = Node(process, admin_port)
            node.wait_until(node.is_ready)
            yield node
        except RuntimeError as error:
            raise SystemExit(f"{error}:\n{log_file.read_text()}") from error
        finally:
            process.kill()


def measure_standalone(binary: Path, case: Case, directory: Path) -> Results:
    file, admin_port = directory / "lb.yaml", free_port()
    write_config(file, admin_port, case.rules(0))
    results = {"`check`, s": run_command(binary, "check", file)}
    with run_node(binary, file, admin_port) as node:

        def reload() -> None:
            write_config(file, admin_port, case.rules(1))
            # Polling the status instead of the log would add to the node's CPU time.
            node.wait_until(lambda: "reloaded" in file.with_suffix(".log").read_text())

        results["Startup, s"] = node.cpu_seconds()
        idle = node.cpu_during(lambda: time.sleep(IDLE_SECONDS))
        results["Idle, % of a core"] = 100 * idle / IDLE_SECONDS
        results["Memory after startup, MB"] = node.megabytes("VmRSS")
        results["Reload, s"] = node.cpu_during(reload)
        results["Scrape, s"] = node.cpu_during(lambda: node.get("/metrics"))
        results["Dashboard, s"] = node.cpu_during(lambda: node.get("/api/v1/overview"))
        time.sleep(IDLE_SECONDS)
        results["Memory at the end, MB"] = node.megabytes("VmRSS")
        results["Peak memory, MB"] = node.megabytes("VmHWM")
        [rule] = json.loads(node.get("/api/v1/rules"))["rules"]
        results["Healthy backends shown as down"] = case.size - rule["backends_up"]
    return results


def measure_cluster(binary: Path, case: Case, directory: Path) -> Results:
    file, rules, admin_port = directory / "node.yaml", directory / "rules.yaml", free_port()
    run_command(binary, "keys", "generate", "--file", directory / "keys")
    cluster = (
        f'cluster: {{ bind_addr: "127.0.0.1:{free_port()}", keys_file: keys, '
        "state_dir: state, shared_config: true }\n"
    )
    write_config(file, admin_port, cluster + case.rules(0))
    rules.write_text(case.rules(1))
    with run_node(binary, file, admin_port) as node:
        idle = node.cpu_during(lambda: time.sleep(IDLE_SECONDS))
        admin = (f"--admin=127.0.0.1:{admin_port}", f"--token-file={directory}/token")
        apply = node.cpu_during(lambda: run_command(binary, "apply", rules, *admin))
    return {"Idle in a cluster, % of a core": 100 * idle / IDLE_SECONDS, "`apply`, s": apply}


def print_table(columns: dict[str, Results]) -> None:
    print("| Measurement |", " | ".join(columns), "|")
    print("| --- |" + " ---: |" * len(columns))
    for name in next(iter(columns.values())):
        digits = 2 if name.endswith(", s") else 0
        cells = (f"{results[name]:.{digits}f}" for results in columns.values())
        print(f"| {name} |", " | ".join(cells), "|")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the tidegate binary to measure")
    parser.add_argument("--shapes", nargs="+", choices=SHAPES, default=SHAPES)
    parser.add_argument("--sizes", nargs="+", type=int, default=[1000, 10000])
    parser.add_argument("--check", choices=("tcp", "none"), default="tcp", help="the health check")
    parser.add_argument("--no-cluster", action="store_true", help="skip the cluster and `apply`")
    arguments = parser.parse_args()
    binary, backend_port = arguments.binary.resolve(), start_backends()
    columns = {}
    for shape in arguments.shapes:
        for size in arguments.sizes:
            case = Case(shape, size, arguments.check, free_port(), backend_port)
            with tempfile.TemporaryDirectory() as directory:
                results = measure_standalone(binary, case, Path(directory))
                if not arguments.no_cluster:
                    results |= measure_cluster(binary, case, Path(directory))
            columns[f"{size:,} {shape}"] = results
    print_table(columns)


if __name__ == "__main__":
    main()
