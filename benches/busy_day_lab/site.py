"""Connects the clients, proxies and backends of a setup, and plays requests through them."""

import itertools
import json
from functools import partial
from time import monotonic

from harness.bench import Bench, require
from harness.node import run_server

from .backend import Backend
from .clients import Clients
from .model import BackendSpec, Flow, Request, Scenario, Setup
from .proxies import Pool, start_proxies
from .reactor import Reactor

# All ports are free in the script's network namespace. Fixed ports make hashing repeatable.
PORTS = itertools.count(10000)
PROBES = Flow("probes", rate=0, mean=0, keeps_alive=False)
PROBE_ROUNDS = 15
WSGI_APP = """import time
def application(request, respond):
    request["wsgi.input"].read()
    time.sleep(float(request["HTTP_X_WORK"]))
    respond("200 OK", [("Content-Length", request["HTTP_X_SIZE"])])
    return [bytes(int(request["HTTP_X_SIZE"]))]
"""


class Site:
    """A running setup. Its processes stop with `bench`."""

    def __init__(
        self, bench: Bench, reactor: Reactor, scenario: Scenario, setup: Setup, nodes: int
    ) -> None:
        self.bench, self.reactor, self.scenario, self.setup = bench, reactor, scenario, setup
        self.backends: list[Backend] = []
        self.clients = Clients(reactor, [next(PORTS) for _ in range(nodes)])
        slowest = max(spec.slowness for spec in scenario.backends)
        pool = Pool(scenario.mode, {})
        for spec in scenario.backends:
            address = self.start_gunicorn(spec) if scenario.gunicorn else self.start_backend(spec)
            pool.weights[address] = round(slowest / spec.slowness) if setup.is_weighted else 1
        self.nodes = start_proxies(bench, setup, pool, self.clients.ports)

    def start_backend(self, spec: BackendSpec) -> str:
        backend = Backend(self.reactor, next(PORTS), spec)
        self.backends.append(backend)
        if not spec.starts_at:
            backend.listen()
        return f"127.0.0.1:{backend.port}"

    def start_gunicorn(self, spec: BackendSpec) -> str:
        directory, port = self.bench.directory, next(PORTS)
        is_unix = self.scenario.gunicorn == "unix"
        address = f"unix:{directory}/{port}.sock" if is_unix else f"127.0.0.1:{port}"
        self.bench.write("app.py", WSGI_APP)
        command = [
            "env",
            f"--chdir={directory}",
            f"HOME={directory}",
            f"XDG_RUNTIME_DIR={directory}",
        ]
        command += ["gunicorn", f"--workers={spec.slots}", f"--bind={address}", "app"]
        self.bench.stack.enter_context(run_server(directory / f"gunicorn-{port}.log", *command))
        return address

    def probe(self) -> bool:
        """Returns whether every proxy has served a request, and probes the remaining proxies."""
        served = {each.request.client for each in self.clients.outcomes if each.status == "200"}
        missing = set(range(len(self.clients.ports))) - served
        for client in missing:
            self.clients.send(Request(0, self.scenario.flows[0].mean, PROBES, client, 0))
        return not missing

    def schedule(self, requests: list[Request], start: float) -> None:
        self.clients.outcomes.clear()
        for backend in self.backends:
            backend.peak = 0
            if backend.spec.starts_at:
                self.reactor.call_at(start + backend.spec.starts_at, backend.listen)
        for request in requests:
            self.reactor.call_at(start + request.at, partial(self.clients.send, request))

    def peak(self) -> int:
        return max((backend.peak for backend in self.backends), default=0)

    def ejections(self) -> int:
        if not self.nodes:
            return 0
        # Any node returns the events of the whole cluster.
        return len(json.loads(self.nodes[0].get("/api/v1/events?kind=backend_ejected"))["events"])


def play(reactor: Reactor, sites: list[Site], requests: list[Request]) -> None:
    """Sends the requests through all sites concurrently, and waits for their outcomes."""
    rounds = 0
    while unready := [site.setup.name for site in sites if not site.probe()]:
        rounds += 1
        require(rounds <= PROBE_ROUNDS, f"these setups serve no requests: {', '.join(unready)}")
        reactor.run(PROBES.deadline + 0.1)
    reactor.delays.clear()
    start = monotonic() + 1
    for site in sites:
        site.schedule(requests, start)
    while any(len(site.clients.outcomes) < len(requests) for site in sites):
        reactor.run(0.5)
