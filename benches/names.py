#!/usr/bin/env python3
"""Measures how nodes follow the names of containers, and what the lookups cost.

compose  Runs three nodes and two services on the same port with Docker Compose. Each round stops
         both services and starts them in the order that swaps their addresses. Clients request both
         sites from every node 20 times per second, and record the responses of the wrong service.
         The case fails if a round swaps nothing, or misroutes for longer than the target.
quiet    The same, but no request or health check fails during the restart, so only the periodic
         lookups can reveal the swap.
stopped  Stops a service, and gives its address to an unrelated container on the same port. The host's
         name server denies the stopped name, fails or is silent. The case fails if the unrelated
         container gets a request later than the target, or if the site does not return afterward.
lookups  Runs a node with 1,000 names without a dot, each in two pools, and counts their queries.

The script needs Linux, Python 3.11, root, Docker, Docker Compose and the Debian package iproute2.
It pulls no image.
"""

import collections
import concurrent.futures
import contextlib
import ctypes
import functools
import http.client
import json
import os
import re
import shutil
import socket
import statistics
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from harness.bench import Bench, Row, main, output, require
from harness.node import free_port

NODES, SERVICES = ["node1", "node2", "node3"], ["shop", "office"]
TARGET_SECONDS = 3
# A round ends after this many seconds of correct responses.
STABLE_SECONDS = 2.5
ROUND_TIMEOUT_SECONDS = 90
STOPPED_TARGET_SECONDS, STOPPED_WATCH_SECONDS = 6, 15
# The response codes of the host's name server for a stopped container. `None` sends no response.
HOST_REPLIES = {"NXDOMAIN": 3, "SERVFAIL": 2, "no response": None}
NAMES, LOOKUP_SECONDS = 1000, 20
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000


@dataclass(frozen=True)
class Project:
    """A Docker Compose project."""

    command: list[str]

    def run(self, *arguments: str) -> str:
        return output(*self.command, *arguments)

    def container(self, service: str) -> str:
        return self.run("ps", "-q", service).strip()


@dataclass(frozen=True)
class Containers:
    """Starts containers on the network that has the name of their image, until `stack` is closed."""

    image: str
    name_server: str
    stack: contextlib.ExitStack

    def start(self, name: str, options: list[str], command: list[str]) -> str:
        network = ["--network", self.image, "--network-alias", name, "--dns", self.name_server]
        container = output("docker", "run", "--detach", *network, *options, self.image, *command)
        container = container.strip()
        remove = ["docker", "rm", "--force", "--volumes", container]
        self.stack.callback(subprocess.run, remove, capture_output=True)
        return container

    def start_service(self, name: str) -> str:
        command = ["backend-server", "--http", "--listen", "0.0.0.0:8000", "--name", name]
        return self.start(name, [], command)


@dataclass(frozen=True)
class Response:
    at: float
    is_correct: bool
    is_misrouted: bool


def measure_swaps(is_quiet: bool, bench: Bench) -> Iterator[Row]:
    project = start_project(bench, is_quiet)
    nodes = [address_of(project.container(name)) for name in NODES]
    services = [project.container(name) for name in SERVICES]
    wait_for_cluster(project)
    watch(nodes, lambda: None)
    misrouted, recovered = [], []
    for _ in range(bench.rounds):
        if is_quiet:
            swap(services)
            responses, started_at = watch(nodes, lambda: None)
        else:
            responses, started_at = watch(nodes, lambda: swap(services))
        wrong = [response.at for response in responses if response.is_misrouted]
        failed = [response.at for response in responses if not response.is_correct]
        misrouted.append(max(wrong) - min(*wrong, started_at) if wrong else 0.0)
        recovered.append(max([*failed, started_at]) - started_at)
    label = f"{bench.rounds} swaps, {'quiet' if is_quiet else 'under load'}"
    yield Row(f"{label}: misrouting, median and maximum", summary(misrouted), f"{TARGET_SECONDS} s")
    yield Row(f"{label}: time until all responses are correct", summary(recovered))
    require(max(misrouted) <= TARGET_SECONDS, "requests were misrouted for too long")


def summary(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.1f} s, {max(seconds):.1f} s"


def measure_stops(bench: Bench) -> Iterator[Row]:
    image = build_image(bench)
    output("docker", "network", "create", image)
    bench.stack.callback(output, "docker", "network", "rm", image)
    template = "{{(index .IPAM.Config 0).Gateway}}"
    gateway = output("docker", "network", "inspect", "--format", template, image).strip()
    slowest = 0.0
    for label, code in HOST_REPLIES.items():
        with contextlib.ExitStack() as stack:
            server = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            server.bind((gateway, 53))
            queries: list[bytes] = []
            stop = threading.Event()
            thread = threading.Thread(target=reject_names, args=(server, code, queries, stop))
            thread.start()
            stack.callback(thread.join)
            stack.callback(stop.set)
            containers = Containers(image, gateway, stack)
            shop = containers.start_service("shop")
            # Without health checks, only the lookups can end the requests to the old address.
            rule = {"listen": "0.0.0.0:8080", "protocol": "http", "backends": ["shop:8000"]}
            rules = json.dumps([{**rule, "health_check": {"type": "none"}}])
            bench.write("default.yaml", f"workers: 1\nrules: {json.dumps([rule])}\n")
            bench.write("quiet.yaml", f"workers: 1\nrules: {rules}\n")
            mount = ["--volume", f"{bench.directory}:/config:ro"]
            nodes = [
                address_of(containers.start(name, mount, ["run", f"/config/{name}.yaml"]))
                for name in ["default", "quiet"]
            ]
            wait_for_shop(nodes)
            rounds = [stop_shop(containers, shop, nodes) for _ in range(bench.rounds)]
            require(bool(queries), "Docker has forwarded no query to the host's name server")
        misrouted, recovered = (list(times) for times in zip(*rounds))
        name = f"{bench.rounds} stops, {label}"
        target = f"{STOPPED_TARGET_SECONDS} s"
        yield Row(f"{name}: last misrouted request, median and maximum", summary(misrouted), target)
        yield Row(f"{name}: time until the restarted service responds", summary(recovered))
        slowest = max(slowest, *misrouted)
    require(slowest <= STOPPED_TARGET_SECONDS, "a stopped container's address got late requests")


def stop_shop(containers: Containers, shop: str, nodes: list[str]) -> tuple[float, float]:
    """Replaces the shop with an unrelated container, and later starts it again.

    Returns the seconds from the stop to the last misrouted request, and from the start to recovery.
    """
    address = address_of(shop)
    stopped_at = time.monotonic()
    output("docker", "kill", shop)
    output("docker", "wait", shop)
    unrelated = containers.start_service("unrelated")
    require(address_of(unrelated) == address, "the unrelated container has another address")
    misrouted = [0.0]

    def run_client(node: str) -> None:
        while time.monotonic() < stopped_at + STOPPED_WATCH_SECONDS:
            if request(node, "shop") == "unrelated":
                misrouted.append(time.monotonic() - stopped_at)
            time.sleep(0.05)

    with concurrent.futures.ThreadPoolExecutor(len(nodes)) as clients:
        list(clients.map(run_client, nodes))
    require(request(address, "shop", 8000) == "unrelated", "the unrelated container is down")
    output("docker", "rm", "--force", "--volumes", unrelated)
    output("docker", "start", shop)
    started_at = time.monotonic()
    wait_for_shop(nodes)
    return max(misrouted), time.monotonic() - started_at


def wait_for_shop(nodes: list[str]) -> None:
    deadline = time.monotonic() + ROUND_TIMEOUT_SECONDS
    while any(request(node, "shop") != "shop" for node in nodes):
        require(time.monotonic() < deadline, "the site stays down")
        time.sleep(0.05)


def reject_names(
    server: socket.socket, code: int | None, queries: list[bytes], stop: threading.Event
) -> None:
    """Records each query, and responds with the error `code` unless that is `None`."""
    server.settimeout(0.1)
    while not stop.is_set():
        with contextlib.suppress(TimeoutError):
            query, client = server.recvfrom(1500)
            queries.append(query)
            if code is not None:
                header = struct.pack("!HHHHH", 0x8180 | code, 1, 0, 0, 0)
                server.sendto(query[:2] + header + query[12 : query.index(0, 12) + 5], client)


def build_image(bench: Bench) -> str:
    """Builds an image with the binary and its libraries, and returns its name."""
    name = f"tidegate-names-{os.getpid()}"
    image = bench.directory / "image"
    image.mkdir()
    shutil.copy(bench.binary, image / "tidegate")
    libraries = subprocess.run(["ldd", bench.binary], capture_output=True, text=True).stdout
    for library in re.findall(r"(/\S+) \(0x", libraries):
        copy = image / library.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, copy)
    (image / "Dockerfile").write_text('FROM scratch\nCOPY . /\nENTRYPOINT ["/tidegate"]\n')
    output("docker", "build", "--tag", name, image)
    bench.stack.callback(output, "docker", "rmi", name)
    return name


def start_project(bench: Bench, is_quiet: bool) -> Project:
    name = build_image(bench)
    output(bench.binary, "keys", "generate", "--file", bench.directory / "keys")
    # The address in `dns` keeps the queries for stopped containers inside the container.
    common = {"image": name, "dns": ["127.0.0.1"]}
    services: dict[str, object] = {}
    for node in NODES:
        bench.write(f"{node}.yaml", node_config(node, is_quiet))
        command, volumes = ["run", f"/config/{node}.yaml"], [f"{bench.directory}:/config:ro"]
        services[node] = {**common, "command": command, "volumes": volumes}
    for service in SERVICES:
        command = ["backend-server", "--http", "--listen", "0.0.0.0:8000", "--name", service]
        services[service] = {**common, "command": command}
    file = bench.write("compose.yml", json.dumps({"version": "3.8", "services": services}))
    compose = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
    project = Project([*compose, "--project-name", name, "--file", str(file)])
    bench.stack.callback(project.run, "down", "--timeout", "0")
    project.run("up", "--detach")
    return project


def node_config(name: str, is_quiet: bool) -> str:
    routes = [{"match": {"host": site}, "backends": [f"{site}:8000"]} for site in SERVICES]
    return f"""workers: 1
cluster:
  node_name: {name}
  bind_addr: "0.0.0.0:9090"
  peers: {json.dumps([f"{node}:9090" for node in NODES])}
  keys_file: keys
rules:
  - name: web
    listen: "0.0.0.0:8080"
    protocol: http
    health_check: {{ type: {"none" if is_quiet else "tcp"} }}
    routes: {json.dumps(routes)}
"""


def wait_for_cluster(project: Project) -> None:
    command = ["docker", "exec", project.container(NODES[0]), "/tidegate", "members"]
    deadline = time.monotonic() + ROUND_TIMEOUT_SECONDS
    while subprocess.run(command, capture_output=True).stdout.count(b" alive ") < len(NODES):
        require(time.monotonic() < deadline, "the nodes have not formed a cluster")
        time.sleep(0.5)


def address_of(container: str) -> str:
    template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    return output("docker", "inspect", "--format", template, container).strip()


def swap(containers: list[str]) -> None:
    """Restarts two containers. Docker gives the lower address to the one that starts first."""
    before = [address_of(container) for container in containers]
    output("docker", "stop", "--time", "0", *containers)
    is_first_lower = socket.inet_aton(before[0]) < socket.inet_aton(before[1])
    for container in reversed(containers) if is_first_lower else containers:
        output("docker", "start", container)
    after = [address_of(container) for container in containers]
    require(after == before[::-1], f"the addresses have not swapped: {before}, then {after}")


def watch(nodes: list[str], change: Callable[[], None]) -> tuple[list[Response], float]:
    """Sends requests during `change`, and then until all clients get only correct responses.

    Returns the responses, and the time at which `change` ended.
    """
    stop = threading.Event()
    clients: dict[tuple[str, str], list[Response]] = {
        (node, site): [] for node in nodes for site in SERVICES
    }

    def run_client(node: str, site: str) -> None:
        while not stop.wait(0.05):
            service = request(node, site)
            is_misrouted = service is not None and service != site
            clients[node, site].append(Response(time.monotonic(), service == site, is_misrouted))

    def is_stable(responses: list[Response]) -> bool:
        since = max([changed_at, *(each.at for each in responses if not each.is_correct)])
        return bool(responses) and responses[-1].at - since >= STABLE_SECONDS

    threads = [threading.Thread(target=run_client, args=client) for client in clients]
    for thread in threads:
        thread.start()
    try:
        change()
        changed_at = time.monotonic()
        while not all(map(is_stable, clients.values())):
            require(time.monotonic() - changed_at < ROUND_TIMEOUT_SECONDS, "a site stays down")
            time.sleep(0.1)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    return [response for responses in clients.values() for response in responses], changed_at


def request(node: str, site: str, port: int = 8080) -> str | None:
    """Returns the name of the service that responded, if any."""
    with contextlib.closing(http.client.HTTPConnection(node, port, timeout=1)) as connection:
        try:
            connection.request("GET", "/", headers={"Host": site})
            return connection.getresponse().getheader("x-backend")
        except (OSError, http.client.HTTPException):
            return None


def measure_lookups(bench: Bench) -> Iterator[Row]:
    isolate(bench)
    queries: list[float] = []
    server = bench.stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    server.bind(("127.0.0.11", 53))
    threading.Thread(target=serve_names, args=(server, queries), daemon=True).start()
    routes = [
        {"match": {"host": f"app{index}-{port}.test"}, "backends": [f"app{index}:{port}"]}
        for index in range(NAMES)
        for port in (80, 81)
    ]
    rule = {"listen": f"127.0.0.1:{free_port()}", "protocol": "http", "routes": routes}
    rules = json.dumps([{**rule, "health_check": {"type": "none"}}])
    node = bench.start_node("node", f"rules: {rules}\n")
    # The first lookups of all names start together.
    time.sleep(10)
    first = len(queries)
    usage = node.measure(lambda: time.sleep(LOOKUP_SECONDS))
    times = queries[first:]
    busiest = max(collections.Counter(int(at * 10) for at in times).values(), default=0)
    yield Row(f"Lookups per second for {NAMES:,} names", f"{len(times) / usage.elapsed:.0f}", "500")
    yield Row("Lookups in the busiest 100 ms", str(busiest))
    yield Row("Share of a core", f"{usage.cpu / usage.elapsed:.1%}")


def isolate(bench: Bench) -> None:
    """Moves this process into namespaces with a name server of their own."""
    require(ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWNET) == 0, "unshare needs root")
    output("mount", "--make-rprivate", "/")
    output("ip", "link", "set", "lo", "up")
    file = bench.write("resolv.conf", "nameserver 127.0.0.11\nsearch .\noptions ndots:0\n")
    output("mount", "--bind", file, "/etc/resolv.conf")


def serve_names(server: socket.socket, queries: list[float]) -> None:
    """Gives each name `appN` an address with Docker's TTL, and records the time of each A query."""
    with contextlib.suppress(OSError):
        while True:
            query, client = server.recvfrom(1500)
            end = query.index(0, 12) + 5
            answer = b""
            if query[end - 4 : end - 2] == b"\0\1":
                queries.append(time.monotonic())
                index = int(query[16 : 13 + query[12]])
                answer = struct.pack("!HHHIHBBH", 0xC00C, 1, 1, 600, 4, 127, 1, index)
            header = struct.pack("!HHHHH", 0x8180, 1, bool(answer), 0, 0)
            server.sendto(query[:2] + header + query[12:end] + answer, client)


if __name__ == "__main__":
    # `lookups` comes last, because it leaves the process in its namespaces.
    cases = {
        "compose": functools.partial(measure_swaps, False),
        "quiet": functools.partial(measure_swaps, True),
        "stopped": measure_stops,
        "lookups": measure_lookups,
    }
    main(__doc__, cases, rounds=20)
