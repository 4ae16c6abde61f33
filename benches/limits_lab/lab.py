"""Runs the backends and the servers of one fleet in their regions."""

import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from harness.bench import Bench
from harness.node import Server, run_server
from harness.peers import nginx_command, nginx_temp_paths, write_nginx_config

from .network import BACKENDS, add_second_region

Command = list[str | Path]


@dataclass
class Lab:
    """The files, processes and network of one scenario."""

    bench: Bench
    rtt_ms: int
    # The command prefix that runs a program in each region.
    regions: dict[int, list[str]] = field(default_factory=lambda: {1: []})

    def log_file(self, name: str) -> Path:
        return self.bench.directory / f"{name}.log"

    def spawn(self, name: str, command: Command, region: int = 1) -> Server:
        """Starts a server without waiting for it, so that the traffic to other nodes continues."""
        server = run_server(self.log_file(name), *self.regions[region], *command)
        return self.bench.stack.enter_context(server)

    def nginx_command(self, name: str, http: str, modules: Iterable[str] = ()) -> Command:
        file = self.bench.directory / f"{name}.conf"
        settings = f"access_log off; keepalive_requests 1000000; {nginx_temp_paths()}"
        write_nginx_config(file, f"http {{ {settings} {http} }}", modules)
        return [*nginx_command(file)]

    def start_backends(self, delay_ms: float) -> None:
        if delay_ms:
            script = Path(__file__).with_name("slow_backend.py")
            self.spawn("backend", [sys.executable, script, str(delay_ms), *BACKENDS])
            return
        listens = "".join(f"listen {backend};" for backend in BACKENDS)
        server = f"""server {{ {listens} location / {{ return 200 ok; }}
            location /healthz {{ access_log checks.log; return 200 ok; }} }}"""
        self.spawn("backend", self.nginx_command("backend", server))

    def health_checks(self) -> int:
        return self.log_file("checks").read_bytes().count(b"\n")


@contextmanager
def open_lab(binary: Path, rtt_ms: int = 0, backend_ms: float = 0) -> Iterator[Lab]:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        bench = Bench(binary, rounds=1, seconds=0, directory=Path(directory), stack=stack)
        lab = Lab(bench, rtt_ms)
        if rtt_ms:
            lab.regions[2] = add_second_region(stack, rtt_ms)
        lab.start_backends(backend_ms)
        yield lab
