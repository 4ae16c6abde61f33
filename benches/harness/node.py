"""Runs tidegate and other servers, and reads their CPU time and memory."""

import contextlib
import errno
import http.client
import os
import resource
import secrets
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

IDLE_SECONDS = 6
TIMEOUT_SECONDS = 300
TOKEN = secrets.token_hex()


@dataclass(frozen=True)
class Usage:
    cpu: float
    elapsed: float

    def above(self, idle_load: float) -> float:
        """Returns the CPU time beyond what an idle node uses in the same period."""
        return max(0.0, self.cpu - idle_load * self.elapsed)


@dataclass(frozen=True)
class Server:
    process: subprocess.Popen[bytes]

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError("the process has exited or timed out")
            time.sleep(0.05)

    def cpu_seconds(self) -> float:
        # This is the clock ID that clock_getcpuclockid(3) returns.
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def measure(self, operation: Callable[[], object]) -> Usage:
        cpu, start = self.cpu_seconds(), time.monotonic()
        operation()
        return Usage(self.cpu_seconds() - cpu, time.monotonic() - start)

    def idle_load(self) -> float:
        """Returns the share of a core that the process uses without traffic."""
        usage = self.measure(lambda: time.sleep(IDLE_SECONDS))
        return usage.cpu / usage.elapsed

    def megabytes(self, field: str) -> float:
        words = Path(f"/proc/{self.process.pid}/status").read_text().split()
        return int(words[words.index(f"{field}:") + 1]) * 1024 / 1e6


@dataclass(frozen=True)
class Node(Server):
    admin_port: int

    def get(self, path: str) -> bytes:
        return self.request("GET", path)

    def request(self, method: str, path: str, body: str | None = None) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", self.admin_port, TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request(method, path, body, {"Authorization": f"Bearer {TOKEN}"})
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

    def metric(self, name: str) -> float:
        """Returns the sum of a metric over all its labels."""
        lines = self.get("/metrics").decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{"))


def free_port() -> int:
    """Returns a port that is free for TCP and UDP. A node's flows can hold many of the UDP ports."""
    while True:
        with (
            socket.create_server(("127.0.0.1", 0)) as tcp,
            socket.socket(type=socket.SOCK_DGRAM) as udp,
        ):
            try:
                udp.bind(tcp.getsockname())
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    continue
                raise
            return int(tcp.getsockname()[1])


def run_command(*command: str | Path) -> float:
    """Runs a command to completion, and returns its CPU time."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def write_config(file: Path, admin_port: int, sections: str, workers: int = 1) -> None:
    token_file = file.with_name("token")
    if not token_file.exists():
        token_file.write_text(TOKEN)
    draft = file.with_suffix(".new")
    draft.write_text(
        f"workers: {workers}\n"
        f'admin: {{ listen: "127.0.0.1:{admin_port}", token_file: token }}\n'
        f'log: {{ level: "error,tidegate::node::reload=info" }}\n{sections}'
    )
    draft.replace(file)


@contextlib.contextmanager
def run_server(log_file: Path, *command: str | Path, new_session: bool = True) -> Iterator[Server]:
    """Runs a server. Linux may schedule each session as a group, with an equal share of the CPU."""
    group = None if new_session else 0
    with (
        log_file.open("wb") as log,
        subprocess.Popen(
            command, stdout=log, stderr=log, start_new_session=new_session, process_group=group
        ) as process,
    ):
        try:
            yield Server(process)
        except RuntimeError as error:
            raise SystemExit(f"{error}\n{log_file.name}:\n{log_file.read_text()}") from error
        finally:
            # The group includes the processes that upgrades have started.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def run_node(binary: Path, file: Path, admin_port: int, wait: bool = True) -> Iterator[Node]:
    # An earlier node with the same name must not pass on its usage and its peers.
    shutil.rmtree(file.with_suffix(".state"), ignore_errors=True)
    with run_server(file.with_suffix(".log"), binary, "run", file) as server:
        node = Node(server.process, admin_port)
        if wait:
            node.wait_until(node.is_ready)
        yield node
