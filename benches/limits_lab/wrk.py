"""Runs wrk with a Lua script against one node."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

from harness.bench import require

from .fleet import Proxy


@dataclass(frozen=True)
class Wrk:
    script: Path
    connections: int
    seconds: int

    async def run(self, node: Proxy, path: str, *arguments: str | int) -> list[int]:
        """Passes `arguments` to the script, and returns the numbers it prints after `result`."""
        url = f"http://{node.front.host}:{node.front.port}{path}"
        options = ["-t1", f"-c{self.connections}", f"-d{self.seconds}", f"-s{self.script}"]
        process = await asyncio.create_subprocess_exec(
            "wrk", *options, url, "--", *map(str, arguments), stdout=asyncio.subprocess.PIPE
        )
        try:
            report = (await process.communicate())[0].decode()
        except asyncio.CancelledError:
            process.kill()
            raise
        require("result" in report, f"wrk failed or did not finish in {self.seconds} s: {report}")
        return [int(number) for number in report.partition("result")[2].split()]
