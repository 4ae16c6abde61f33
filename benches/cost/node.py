"""Runs a node under Callgrind, and sends requests in lockstep with it."""

import contextlib
import os
import platform
import re
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import traffic

# The threads that do work for each request. The work of the others depends on the elapsed time.
REQUEST_THREADS = ("worker-0", "access-log")
# The numbers of futex, clock_nanosleep and the variants of epoll_wait.
IDLE_SYSCALLS = {
    "x86_64": {"202", "230", "232", "281", "441"},
    "aarch64": {"98", "115", "22", "441"},
}
VALGRIND = (
    "valgrind",
    "--tool=callgrind",
    "--instr-atstart=no",
    "--vgdb-prefix=./vgdb",
    "--vgdb-poll=100",
    "--separate-threads=yes",
    "--callgrind-out-file=callgrind",
    "--trace-syscalls=yes",
    "--log-file=valgrind.log",
)
# The last option disables ptrace. Valgrind reads the command when a timer wakes the node.
VGDB = ("vgdb", "--vgdb-prefix=./vgdb", "--max-invoke-ms=0")
ENVIRONMENT = {"PATH": os.environ["PATH"]}


@dataclass(frozen=True)
class Totals:
    requests: int
    instructions: int
    syscalls: Counter[str]


class Node:
    """A node with its client and its backend. `cleanup` releases all three."""

    def __init__(
        self, binary: Path, case: traffic.Case, directory: Path, cleanup: contextlib.ExitStack
    ) -> None:
        self.case, self.directory, self.requests = case, directory, 0
        self.backend = cleanup.enter_context(contextlib.closing(traffic.Backend()))
        self.port, admin_port = reserve_port(cleanup), reserve_port(cleanup)
        self.client: socket.socket | None = None
        cleanup.callback(self.close_client)
        self.threads: list[Path] = []
        directory.mkdir(parents=True)
        (directory / "lb.yaml").write_text(case.config(self.port, admin_port, self.backend.port))
        with (directory / "node.log").open("wb") as log:
            self.process = subprocess.Popen(
                [*VALGRIND, binary, "run", "lb.yaml"],
                cwd=directory,
                env=ENVIRONMENT,
                stdout=log,
                stderr=log,
            )
        cleanup.enter_context(self.process)
        cleanup.callback(self.process.kill)

    def start_counting(self) -> None:
        """Waits for the startup, which would take most of the time if it were instrumented."""
        self.wait_until("startup", lambda: "listening" in self.log(), interval=0.05)
        subprocess.run(
            [*VGDB, f"--pid={self.process.pid}", "instrumentation", "on"],
            cwd=self.directory,
            env=ENVIRONMENT,
            capture_output=True,
            check=True,
            timeout=traffic.TIMEOUT_SECONDS,
        )

    def find_request_threads(self) -> None:
        # Threads name themselves. After a request, all request threads have done so.
        self.request()
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if (thread / "comm").read_text().strip() in REQUEST_THREADS:
                    self.threads.append(thread)
        if not self.threads:
            raise self.failure(f"the node has none of the threads {REQUEST_THREADS}")

    def request(self) -> None:
        """Sends data only to an idle node, so that no read races with the arrival of data."""
        log_size = self.access_log_size()
        client = self.client or self.open_client()
        client.sendall(self.case.encode_request(self.requests))
        connection = self.backend.receive_request()
        self.wait_until("the node to become idle", self.is_idle)
        connection.sendall(traffic.RESPONSE)
        traffic.receive_until(client, traffic.BODY)
        if traffic.ACCESS_LOG in self.case.settings:
            # Otherwise, the number of lines per write would depend on the speed of the host.
            self.wait_until("an access log line", lambda: self.access_log_size() > log_size, 0.002)
        self.wait_until("the node to become idle", self.is_idle)
        if self.case.is_short:
            self.end_session(connection)
        self.requests += 1

    def open_client(self) -> socket.socket:
        address = ("127.0.0.1", self.port)
        self.client = traffic.configure(socket.create_connection(address, traffic.TIMEOUT_SECONDS))
        if self.case.is_short:
            self.backend.accept()
            self.wait_until("the node to become idle", self.is_idle)
        return self.client

    def close_client(self) -> None:
        if self.client is not None:
            self.client.close()
        self.client = None

    def end_session(self, connection: socket.socket) -> None:
        """Closes the client, and then the backend's `connection` after it has received the FIN."""
        self.close_client()
        if connection.recv(1):
            raise self.failure("the backend received data after the request")
        self.wait_until("the node to become idle", self.is_idle)
        self.backend.close_connection(connection)
        self.wait_until("the node to become idle", self.is_idle)

    def stop(self) -> None:
        self.close_client()
        self.backend.close()
        self.process.terminate()

    def totals(self) -> Totals:
        """Waits for the node to exit, and returns the work of its request threads."""
        if self.process.wait(traffic.TIMEOUT_SECONDS) != 0:
            raise self.failure(f"the node exited with status {self.process.returncode}")
        trace = (self.directory / "valgrind.log").read_text(errors="replace")
        instructions, syscalls = 0, Counter[str]()
        for thread in self.threads:
            # Valgrind has its own thread numbers. Rust calls gettid when it starts a thread.
            gettid = rf"SYSCALL\[\d+,(\d+)\]\(\d+\) sys_gettid [^S]*Success\({int(thread.name):#x}\)"
            number = find_number(gettid, trace)
            syscalls.update(re.findall(rf"SYSCALL\[\d+,{number}\]\(\d+\) (?:sys_)?(\w+)", trace))
            profile = (self.directory / f"callgrind-{number:02}").read_text(errors="replace")
            instructions += find_number(r"\ntotals: (\d+)", profile)
        return Totals(self.requests, instructions, syscalls)

    def is_idle(self) -> bool:
        calls = {(thread / "syscall").read_text().split()[0] for thread in self.threads}
        return calls <= IDLE_SYSCALLS[platform.machine()]

    def access_log_size(self) -> int:
        path = self.directory / traffic.ACCESS_LOG
        return path.stat().st_size if path.exists() else 0

    def wait_until(self, event: str, condition: Callable[[], bool], interval: float = 1e-4) -> None:
        deadline = time.monotonic() + traffic.TIMEOUT_SECONDS
        while not condition():
            if self.process.poll() is not None:
                raise self.failure(f"the node exited with status {self.process.returncode}")
            if time.monotonic() > deadline:
                raise self.failure(f"timed out waiting for {event}")
            time.sleep(interval)

    def log(self) -> str:
        return (self.directory / "node.log").read_text()

    def failure(self, message: str) -> RuntimeError:
        return RuntimeError(f"{message}; the node's log follows\n{self.log()}")


def reserve_port(cleanup: contextlib.ExitStack) -> int:
    """Returns a port that the node can listen on, and that the kernel assigns to no other socket."""
    reservation = cleanup.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return int(reservation.getsockname()[1])


def find_number(pattern: str, text: str) -> int:
    match = re.search(pattern, text)
    if match is None:
        raise RuntimeError(f"Valgrind's output does not contain {pattern}")
    return int(match[1])
