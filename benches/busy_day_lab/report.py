"""Summarizes outcomes, and prints the table of a scenario."""

from collections import Counter, defaultdict
from typing import TypedDict

from .model import Flow, Outcome, Scenario
from .setups import for_hash, for_spare_capacity

MAX_RELIABLE_LAG_MS = 25


class Summary(TypedDict):
    sent: int
    on_time: float  # Percent, like the next two.
    on_time_by_node: list[float]
    affinity: float  # Responses that came from the most frequent backend of their key.
    p50_ms: int
    p99_ms: int
    statuses: Counter[str]
    backends: Counter[str]
    last_failure_at: float | None


class Row(TypedDict):
    scenario: str
    setup: str
    nodes: int
    seed: int
    lag_ms: int  # The mean delay of this script's timers.
    peak: int
    ejections: int
    flows: dict[str, Summary]


def on_time(outcomes: list[Outcome]) -> float:
    return round(
        100 * sum(outcome.status == "200" for outcome in outcomes) / max(1, len(outcomes)), 1
    )


def summarize(flow: Flow, outcomes: list[Outcome], nodes: int) -> Summary:
    outcomes = [outcome for outcome in outcomes if outcome.request.flow is flow]
    served = [outcome for outcome in outcomes if outcome.status == "200"]
    times = sorted(round(1000 * outcome.latency) for outcome in served) or [0]
    by_key: defaultdict[int, Counter[str]] = defaultdict(Counter)
    for outcome in served:
        by_key[outcome.request.key][outcome.backend] += 1
    return Summary(
        sent=len(outcomes),
        on_time=on_time(outcomes),
        on_time_by_node=[
            on_time([each for each in outcomes if each.request.client % nodes == node])
            for node in range(nodes)
        ],
        affinity=round(
            100 * sum(max(counts.values()) for counts in by_key.values()) / max(1, len(served)), 1
        ),
        p50_ms=times[len(times) // 2],
        p99_ms=times[len(times) * 99 // 100],
        statuses=Counter(each.status for each in outcomes),
        backends=Counter(sorted(each.backend for each in served)),
        last_failure_at=max(
            (round(each.request.at, 1) for each in outcomes if each.status != "200"), default=None
        ),
    )


def print_table(scenario: Scenario, rows: list[Row]) -> None:
    lag = rows[0]["lag_ms"]
    warning = f" (unreliable: timers ran {lag} ms late)" if lag > MAX_RELIABLE_LAG_MS else ""
    print(f"\n{scenario.name}: {scenario.description}{warning}")
    headings = "".join(f"{flow.name:>10}   p50   p99" for flow in scenario.flows)
    print(f"{'':22}{headings}  peak  used")
    for row in rows:
        flows = row["flows"].values()
        line = f"{row['setup']:22}"
        line += "".join("{on_time:>9}%{p50_ms:>6}{p99_ms:>6}".format(**flow) for flow in flows)
        # Only simulated backends have a peak and identify themselves.
        if row["peak"]:
            used = {backend for flow in flows for backend in flow["backends"]}
            line += f"{row['peak']:>6}{len(used):>6}"
            if scenario.setups is for_hash:
                line += f"  affinity {row['flows']['users']['affinity']}%"
        if scenario.setups is for_spare_capacity:
            line += f"  {sum(flow['statuses']['503'] for flow in flows)} shed"
        if row["ejections"]:
            line += f"  {row['ejections']} ejections"
        print(line, flush=True)
