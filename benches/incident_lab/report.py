"""Medians over several runs, and their comparison with the targets."""
from statistics import median_low
from typing import Literal, NamedTuple, TypedDict

from .site import Result

Count = Literal["failed", "slow", "twice"]
# In HTTP mode, tidegate must stay below this share of the better peer's count.
STRICT_TARGETS: dict[str, tuple[Count, float]] = {
    "frozen": ("failed", 0.2), "one-500": ("failed", 0.2), "one-503": ("failed", 0.2), "one-slow": ("slow", 0.5)}


class Measurement(TypedDict):
    """One run of one row."""
    incident: str
    mode: str
    level: str
    nodes: int
    began_at: float
    stall: float
    results: dict[str, Result]


class Row(NamedTuple):
    """All runs of one incident, mode and level."""
    incident: str
    mode: str
    level: str
    runs: list[dict[str, Result]]

    def median(self, proxy: str, count: Count) -> int:
        return median_low(run[proxy][count] for run in self.runs)

    def better_peer(self, count: Count) -> int:
        return min(self.median("haproxy", count), self.median("nginx", count))

    def misses(self) -> list[str]:
        """Describes each target that tidegate misses."""
        limits: list[tuple[Count, float]] = [("failed", 1.25 * self.better_peer("failed") + 5)]
        if self.mode == "http" and self.incident in STRICT_TARGETS:
            count, share = STRICT_TARGETS[self.incident]
            limits.append((count, share * self.better_peer(count)))
        misses = [f"{self.median('tidegate', count)} {count}, and the limit is {limit:.0f}"
                  for count, limit in limits if self.median("tidegate", count) > limit]
        if any(run["tidegate"]["twice"] for run in self.runs):
            misses.append("a POST ran twice")
        return [f"{self.incident} ({self.mode}, {self.level}): {miss}" for miss in misses]


def group(measurements: list[Measurement]) -> list[Row]:
    rows: dict[tuple[str, str, str], Row] = {}
    for each in measurements:
        key = (each["incident"], each["mode"], each["level"])
        rows.setdefault(key, Row(*key, [])).runs.append(each["results"])
    return list(rows.values())


def print_heading(proxies: list[str]) -> None:
    print(f"{'failed/slow/twice':28}" + "".join(f"{name:>14}" for name in proxies))


def print_row(row: Row, note: str = "") -> None:
    cells = (f"{row.median(proxy, 'failed'):>8}/{row.median(proxy, 'slow'):>3}/{row.median(proxy, 'twice')}"
             for proxy in row.runs[0])
    print(f"{row.incident:15}{row.mode:5}{row.level:8}{''.join(cells)}{note}", flush=True)
