"""Starts and stops the nodes of any product while traffic is running."""

import asyncio
import signal
from abc import ABC, abstractmethod
from dataclasses import dataclass

from harness.node import Server

from .client import Endpoint, wait_for
from .lab import Command, Lab
from .model import LIMITS, Limit

# The number of nodes that the scenario `autoscale` adds.
MAX_EXTRA_NODES = 7
# A new tidegate cluster needs about 2 s before its nodes use their leases.
SETTLE_SECONDS = 3
# Nodes report usage in the background, so a load still costs CPU time shortly after it ends.
REPORT_SECONDS = 0.5


@dataclass(frozen=True)
class Proxy(Server):
    number: int
    front: Endpoint


class Fleet(ABC):
    """Nodes behind a perfect load balancer, which sends requests only to those in `serving`."""

    name: str
    port: int
    stop_signal = signal.SIGTERM

    def __init__(self, lab: Lab, size: int) -> None:
        self.lab, self.size = lab, size
        self.serving: list[Proxy] = []
        self.limits: list[Limit] = list(LIMITS)

    @abstractmethod
    def command(self, number: int) -> Command:
        """Writes a node's configuration, and returns the command that runs the node."""

    def region(self, number: int) -> int:
        return 1 + number % len(self.lab.regions)

    def front_host(self, number: int) -> str:
        return f"10.78.{self.region(number)}.{number + 1}"

    def peer_host(self, number: int) -> str:
        return f"10.77.{self.region(number)}.{number + 1}"

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the serving nodes and of any store that they share."""
        return sum(node.cpu_seconds() for node in self.serving)

    async def is_ready(self, node: Proxy) -> bool:
        return await node.front.serves("/")

    async def start(self) -> None:
        await asyncio.gather(*map(self.add, range(self.size)))

    async def settle(self) -> None:
        """Waits until a fleet that has just started is in its steady state."""
        await asyncio.sleep(SETTLE_SECONDS)

    async def add(self, number: int) -> Proxy:
        name = f"{self.name}{number}"
        process = self.lab.spawn(name, self.command(number), self.region(number)).process
        node = Proxy(process, number, Endpoint(self.front_host(number), self.port))
        self.lab.bench.stack.callback(node.front.close)

        async def has_started() -> bool:
            if process.poll() is not None:
                raise RuntimeError(self.lab.log_file(name).read_text())
            return await self.is_ready(node)

        await wait_for(name, has_started)
        self.serving = sorted([*self.serving, node], key=lambda node: node.number)
        return node

    async def stop(self, node: Proxy) -> None:
        self.serving.remove(node)
        await asyncio.sleep(0.3)
        node.front.close()
        node.process.send_signal(self.stop_signal)
        await asyncio.to_thread(node.process.wait, 60)

    def kill(self, node: Proxy) -> None:
        self.serving.remove(node)
        node.process.kill()
