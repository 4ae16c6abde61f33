"""The simulated backends, clients and name server around one proxy."""
import asyncio
import random
import socket
import struct
from asyncio import sleep
from collections import Counter
from dataclasses import dataclass, field
from time import monotonic
from typing import Literal, TypedDict

NAME_SERVER, PROXY_PORT, BACKEND_PORT = "127.0.0.53", 8080, 8000
RATE, POST_SHARE, KEEP_ALIVE_SHARE, CLIENT_TIMEOUT, SLOW = 40.0, 0.2, 0.5, 5.0, 1.0
LATENCY = 0.03  # Mean service time of a healthy backend.
CLOSE_DELAY = 0.003  # Time for a FIN to cross a network. Loopback would hide races with a close.
USERS_PER_BACKEND = 20
# Where a site keeps state: nowhere, in sessions that stick by cookie or by address, or in a primary with a backup.
State = Literal["none", "cookie", "client", "backup"]
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
ZONE: dict[str, tuple[int, list["Backend"]]] = {}  # The TTL and targets of each DNS name.


class Result(TypedDict):
    """The requests of one proxy's clients, by outcome."""
    sent: int
    failed: int
    slow: int
    twice: int
    lost: int  # Sessions that reached more than one backend.
    misdirected: int  # Requests that the backup served.
    errors: Counter[str]
    failed_by_second: Counter[int]


@dataclass
class User:
    """A browser with a session."""
    address: str
    cookie: str = ""
    backends: set[str] = field(default_factory=set)

    def read_response(self, head: str) -> None:
        for line in head.splitlines():
            name, _, value = line.partition(": ")
            if name.lower() == "set-cookie":
                self.cookie = value.partition(";")[0]
            elif name.lower() == "x-backend":
                self.backends.add(value)


class Backend:
    """An HTTP/1.1 application server. Incidents change its attributes while it runs."""

    def __init__(self, address: str, executed: Counter[bytes]) -> None:
        self.address, self.executed = address, executed
        self.status, self.health, self.latency = 200, 200, LATENCY
        self.idle_timeout: float | None = None
        self.recycle_after = self.served = self.pages = 0
        self.max_connections, self.keeps_alive = 1000, True
        self.workers, self.awake = asyncio.Semaphore(1000), asyncio.Event()
        self.listener: socket.socket | None = None
        self.is_idle: dict[asyncio.Task[None], bool] = {}  # One entry for each connection.

    def start(self) -> None:
        self.listener = socket.create_server((self.address, BACKEND_PORT), backlog=511)
        self.awake.set()
        asyncio.get_running_loop().add_reader(self.listener, self.accept, self.listener)

    def stop(self, kill: bool = False) -> None:
        """Closes the port and the idle connections. Requests in progress finish, unless `kill` is set."""
        if self.listener:
            asyncio.get_running_loop().remove_reader(self.listener)
            self.listener.close()
        self.listener = None
        self.close_connections(busy_too=kill)

    async def restart(self, downtime: float, kill: bool = False) -> None:
        self.stop(kill)
        await sleep(downtime)
        self.start()

    def close_connections(self, busy_too: bool) -> None:
        for task, is_idle in self.is_idle.items():
            if is_idle or busy_too:
                task.cancel()

    def accept(self, listener: socket.socket) -> None:
        self.is_idle[task := asyncio.create_task(self.serve(listener.accept()[0]))] = False
        task.add_done_callback(self.release)
        if len(self.is_idle) >= self.max_connections:
            asyncio.get_running_loop().remove_reader(listener)

    def release(self, task: asyncio.Task[None]) -> None:
        del self.is_idle[task]
        if self.listener and len(self.is_idle) == self.max_connections - 1:
            asyncio.get_running_loop().add_reader(self.listener, self.accept, self.listener)

    async def serve(self, client: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=client)
        task, keep = asyncio.current_task(), True
        assert task
        try:
            while keep:
                async with asyncio.timeout(self.idle_timeout):
                    head = (await reader.readuntil(b"\r\n\r\n")).lower()
                self.is_idle[task] = False
                status = await self.execute(head, await reader.readexactly(8) if head.startswith(b"post") else b"")
                keep = bool(self.listener and self.keeps_alive) and b"http/1.0" not in head and b": close" not in head
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 2\r\nX-Backend: %s\r\n%s\r\nok"
                             % (status, self.address.encode(), b"" if keep else b"Connection: close\r\n"))
                self.served += 1
                if self.recycle_after and self.served % self.recycle_after == 0:
                    self.close_connections(busy_too=False)
                self.is_idle[task] = True
        except (OSError, EOFError):
            pass
        finally:
            asyncio.get_running_loop().call_later(CLOSE_DELAY, writer.close)

    async def execute(self, head: bytes, order: bytes) -> int:
        await self.awake.wait()
        async with self.workers:
            if order:
                self.executed[order] += 1
            if (path := head.split()[1]) == b"/crash":
                raise ConnectionAbortedError
            self.pages += path == b"/"
            if path[1:].isdigit():
                return int(path[1:])
            await sleep(30 if path == b"/slow" else self.latency * random.uniform(0.8, 1.2))
        return self.health if path == b"/healthz" else self.status


class Site:
    """One proxy's backends, clients and results. Its addresses are `network`.x."""

    def __init__(self, network: str, backends: int, nodes: int, state: State) -> None:
        self.state = state
        self.has_sessions = state in ("cookie", "client")
        self.users: list[User] = []
        self.name = f"app-{network.replace('.', '-')}.test"
        self.nodes = [f"{network}.{1 + number}" for number in range(nodes)]
        self.executed: Counter[bytes] = Counter()
        self.backends = [Backend(f"{network}.{101 + number}", self.executed) for number in range(backends)]
        self.rate, self.broken_url, self.broken_share, self.is_loaded = RATE, "", 0.0, True
        self.pools: dict[str, list[Connection]] = {node: [] for node in self.nodes}
        self.outcomes: list[tuple[float, str, str, float]] = []  # Start, method, status or error, duration.
        self.max_lag = 0.0  # How far the load has fallen behind its schedule, in seconds.

    async def log_in(self) -> None:
        """Gives each backend the same number of users, so that an incident affects the same requests at every proxy."""
        if not self.has_sessions:
            return
        users = [User(f"127.254.{number}.1") for number in range(120)]
        for first in range(0, len(users), 5):  # One large burst would delay the health checks.
            await asyncio.gather(*(self.request(0, self.nodes[0], "GET", "/login", False, 0, user) for user in users[first:first + 5]))
        for backend in self.backends:
            self.users += [user for user in users if backend.address in user.backends][:USERS_PER_BACKEND]

    async def load(self, seed: int) -> None:
        rng, start, due, number = random.Random(seed), monotonic(), 0.0, 0
        self.backends[-1].pages = 0  # A backup may have served a request before the first health checks.
        async with asyncio.TaskGroup() as requests:
            while self.is_loaded:
                due, number = due + rng.expovariate(self.rate), number + 1
                await sleep(start + due - monotonic())
                self.max_lag = max(self.max_lag, monotonic() - start - due)
                method = "POST" if rng.random() < POST_SHARE else "GET"
                path = f"/{self.broken_url}" if rng.random() < self.broken_share else "/"
                # Unlike `choice`, this draws the same random numbers for any number of nodes.
                node, keep = self.nodes[int(rng.random() * len(self.nodes))], rng.random() < KEEP_ALIVE_SHARE
                # Users have their own addresses, so they cannot share connections.
                user = rng.choice(self.users) if self.users else None
                requests.create_task(self.request(due, node, method, path, keep and not user, number, user))

    async def request(self, due: float, node: str, method: str, path: str, keep: bool, number: int, user: User | None) -> None:
        message = f"{method} {path} HTTP/1.1\r\nHost: app.test\r\n" + ("" if keep else "Connection: close\r\n")
        if user and user.cookie:
            message += f"Cookie: {user.cookie}\r\n"
        message += f"Content-Length: 8\r\n\r\n{number:08}" if method == "POST" else "\r\n"
        start, pool, outcome = monotonic(), self.pools[node] if keep else None, "closed"
        try:
            async with asyncio.timeout(CLIENT_TIMEOUT):
                while pool and (pool[-1][0].at_eof() or pool[-1][1].is_closing()):
                    pool.pop()[1].close()
                if reused := pool and pool.pop():
                    outcome = await exchange(reused, message, pool)
                # Like common clients, repeat a GET if a reused connection closes without a response.
                if not reused or (outcome == "closed" and method == "GET"):
                    address = user.address if user else f"127.255.0.{number % 250}"
                    new = await asyncio.open_connection(node, PROXY_PORT, local_addr=(address, 0))
                    outcome = await exchange(new, message, pool, user)
        except OSError as error:
            outcome = "timeout" if isinstance(error, TimeoutError) else "closed"
        if path == "/":
            self.outcomes.append((due, method, outcome, monotonic() - start))

    def result(self) -> Result:
        failed = [(due, f"{method} {outcome}") for due, method, outcome, _ in self.outcomes if outcome != "200"]
        return {"sent": len(self.outcomes), "failed": len(failed),
                "slow": sum(outcome == "200" and took > SLOW for _, _, outcome, took in self.outcomes),
                "twice": sum(count > 1 for count in self.executed.values()),
                "lost": sum(len(user.backends) > 1 for user in self.users),
                "misdirected": self.backends[-1].pages if self.state == "backup" else 0,
                "errors": Counter(kind for _, kind in failed),
                "failed_by_second": Counter(sorted(int(due) for due, _ in failed))}


async def exchange(connection: Connection, message: str, pool: list[Connection] | None, user: User | None = None) -> str:
    """Sends a request and returns the status. Puts the connection into `pool` if it can be reused."""
    (reader, writer), is_reusable = connection, False
    try:
        writer.write(message.encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        if user:
            user.read_response(head)
        head = head.lower()
        await reader.readexactly(int(head.partition("content-length:")[2].partition("\r")[0] or 0))
        is_reusable = "connection: close" not in head
        return head.split()[1]
    except (OSError, EOFError):
        return "closed"
    finally:
        if is_reusable and pool is not None:
            pool.append(connection)
        else:
            writer.close()


def serve_dns(server: socket.socket) -> None:
    """Responds to one A query from ZONE."""
    query, client = server.recvfrom(1500)
    question = query[12:query.index(0, 12) + 5]
    ttl, backends = ZONE.get(question[1:1 + question[0]].decode().lower() + ".test", (0, []))
    records = [struct.pack("!HHHIH", 0xC00C, 1, 1, ttl, 4) + socket.inet_aton(backend.address)
               for backend in backends if question.endswith(b"\0\1\0\1")]
    server.sendto(query[:2] + struct.pack("!5H", 0x8580, 1, len(records), 0, 0) + question + b"".join(records), client)
