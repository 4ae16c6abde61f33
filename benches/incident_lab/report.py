"""Medians over several runs, and their comparison with the targets."""
from statistics import median_low
from typing import Literal, NamedTuple, TypedDict

from .site import Result
from .stories import INCIDENTS

Count = Literal["failed", "slow", "twice", "lost", "misdirected"]
STATEFUL = {incident.name for incident in INCIDENTS if incident.state != "none"}
# In HTTP mode, tidegate must stay below this share of the better peer's count.
STRICT_TARGETS: dict[str, tuple[Count, float]] = {
    "frozen": ("failed", 0.2), "one-500": ("failed", 0.2), "one-503": ("failed", 0.2), "one-slow": ("slow", 0.5)}
# The number of runs that confirm a miss. The median of a few runs can miss by chance if a row is close to its target.
CONFIRMATION_RUNS = 41
# A run is unreliable if this script was late by more than this many seconds.
MAX_STALL = 0.5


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

    def excess(self, count: Count, share: float, allowance: int) -> float:
        """The median amount by which tidegate exceeds `share` of the better peer's count plus `allowance`.

        Each run has its own random load, so only counts from the same run are comparable.

        >>> runs = [{"tidegate": {"failed": ours}, "haproxy": {"failed": peer}, "nginx": {"failed": 99}}
        ...         for ours, peer in [(72, 52), (40, 44), (70, 68)]]
        >>> Row("spike", "http", "minimal", runs).excess("failed", 1.25, 5)
        -20.0
        """
        # nginx avoids failures by giving up sessions, so it sets no target for a site with state.
        peers = ["haproxy"] if self.incident in STATEFUL else ["haproxy", "nginx"]
        return median_low(run["tidegate"][count] - share * min(run[peer][count] for peer in peers) - allowance
                          for run in self.runs)

    def misses(self) -> list[str]:
        """Describes each target that tidegate misses."""
        targets: list[tuple[Count, float, int]] = [("failed", 1.25, 5), ("lost", 1, 0), ("misdirected", 1, 0)]
        if self.mode == "http" and self.incident in STRICT_TARGETS:
            targets.append((*STRICT_TARGETS[self.incident], 0))
        misses = []
        for count, share, allowance in targets:
            excess = self.excess(count, share, allowance)
            if excess > 0:
                misses.append(f"{excess:.1f} more {count} than the limit in the median run")
        if self.ran_post_twice():
            misses.append("a POST ran twice")
        return [f"{self.incident} ({self.mode}, {self.level}): {miss}" for miss in misses]

    def ran_post_twice(self) -> bool:
        return any(run["tidegate"]["twice"] for run in self.runs)

    def needs_confirmation(self) -> bool:
        """Whether the row misses a target, possibly by chance. A duplicate POST is a failure in any run."""
        return bool(self.misses()) and not self.ran_post_twice()


def deciding_runs(first: Row, repeats: list[Measurement]) -> Row:
    """Returns the runs by which a row is evaluated: the reliable repeats alone, or else the first runs.

    The first runs were selected because they missed, so they are not a fair sample. An unreliable run has too little
    load, so the miss remains unless most of the repeats are reliable.

    >>> def run(failed, twice=0):
    ...     peer = {"failed": 80, "lost": 0, "misdirected": 0, "twice": 0}
    ...     return {"tidegate": peer | {"failed": failed, "twice": twice}, "haproxy": peer, "nginx": peer}
    >>> def passes(*repeats):
    ...     first = Row("spike", "http", "typical", [run(80), run(106), run(106)])
    ...     return not deciding_runs(first, [{"results": each, "stall": stall} for each, stall in repeats]).misses()
    >>> hit, miss, stalled = (run(105), 0), (run(106), 0), (run(0), 1)
    >>> passes(), passes(hit, hit, miss), passes(hit, miss, miss)
    (False, True, False)
    >>> passes(hit, hit, stalled), passes(hit, stalled, stalled), passes(hit, hit, (run(0, twice=1), 1))
    (True, False, False)
    """
    repeated = first._replace(runs=[each["results"] for each in repeats])
    if repeated.ran_post_twice():
        return repeated
    reliable = [each["results"] for each in repeats if each["stall"] <= MAX_STALL]
    return first._replace(runs=reliable) if 2 * len(reliable) > len(repeats) else first


def group(measurements: list[Measurement]) -> list[Row]:
    rows: dict[tuple[str, str, str], Row] = {}
    for each in measurements:
        key = (each["incident"], each["mode"], each["level"])
        rows.setdefault(key, Row(*key, [])).runs.append(each["results"])
    return list(rows.values())


def print_heading(proxies: list[str]) -> None:
    print("failed/slow/twice/lost/misdirected\n" + " " * 28 + "".join(f"{name:>21}" for name in proxies))


def print_row(row: Row, note: str = "") -> None:
    cells = (f"{row.median(proxy, 'failed'):>8}/{row.median(proxy, 'slow'):>3}/{row.median(proxy, 'twice')}"
             f"/{row.median(proxy, 'lost'):>2}/{row.median(proxy, 'misdirected'):>3}"
             for proxy in row.runs[0])
    print(f"{row.incident:15}{row.mode:5}{row.level:8}{''.join(cells)}{note}", flush=True)
