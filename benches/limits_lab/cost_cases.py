"""The features that `benches/cluster_cost.py` measures, with their clients and targets."""

from dataclasses import dataclass

from .model import SMALL, Limit

KEY_STORE = "customers"


@dataclass(frozen=True)
class Case:
    name: str
    summary: str
    clients: int
    # A limit that every fleet can run, or the settings of a tidegate route.
    feature: Limit | str
    # The maximum CPU time per request by cluster size, as a multiple of the baseline.
    targets: dict[int, float]
    # Whether clients authenticate with stored keys, both in the baseline and with the feature.
    has_api_keys: bool = False

    @property
    def baseline_path(self) -> str:
        return "/baseline" if self.has_api_keys else "/"

    def routes(self) -> dict[str, str]:
        """Returns the settings of the case's tidegate routes, by name."""
        if isinstance(self.feature, Limit):
            return {}
        if not self.has_api_keys:
            return {self.name: self.feature}
        auth = f"auth: {{ api_keys: {{ store: {KEY_STORE}, header: X-Key }} }}"
        return {"baseline": auth, self.name: f"{auth}, {self.feature}"}


def keyed_limit(settings: str) -> str:
    return f'rate_limit: {{ key: "header:X-Key", {settings} }}'


# The numbers of clients suit a fleet that serves about 30,000 requests per second.
CASES = [
    Case("fast", "300 per second", 3_000, Limit("fast", 300, 1, 300), {3: 1.21}),
    Case("small", "10 per second with a burst of 20", 30_000, SMALL, {3: 1.43, 6: 2.2}),
    Case(
        "minute",
        "600 per minute with headers, in a burst of up to three times that rate",
        1_000,
        Limit("minute", 600, 60, 600),
        {3: 1.6},
    ),
    Case(
        "half-rate",
        "600 per minute with default settings, at up to half that rate",
        6_000,
        Limit("half-rate", 600, 60, 600, headers=False),
        {3: 1.45},
    ),
    Case(
        "visitors",
        "100 per minute with headers, mostly first requests",
        60_000,
        Limit("visitors", 100, 60, 100),
        {3: 1.8},
    ),
    Case(
        "silent-visitors",
        "100 per minute with default settings, mostly first requests",
        60_000,
        Limit("silent-visitors", 100, 60, 100, headers=False),
        {3: 1.45},
    ),
    Case(
        "daily",
        "a million per day with headers",
        300,
        Limit("daily", 10**6, 86_400, 10**6),
        {3: 1.3},
    ),
    Case(
        "monthly",
        "a million per calendar month",
        300,
        keyed_limit("type: fixed_window, limit: 1000000, window: calendar_month"),
        {3: 1.25},
    ),
    Case(
        "billing",
        "the stored keys, plans and monthly quota of docs/billing.md",
        300,
        "rate_limit: { key: user, type: fixed_window, limit: 100, window: calendar_month, "
        'plan: "claim:plan", plans: { free: 100, pro: 1000000 }, headers: true }',
        {3: 1.25},
        has_api_keys=True,
    ),
    Case(
        "strict",
        "600 per minute with `consistency: strict`",
        1_000,
        keyed_limit("limit: 600, window: 1m, consistency: strict"),
        {3: 2.2},
    ),
    Case(
        "optimistic",
        "600 per minute with `consistency: optimistic`",
        1_000,
        keyed_limit("limit: 600, window: 1m, consistency: optimistic"),
        {3: 1.08},
    ),
    Case(
        "optimistic-visitors",
        "100 per minute with `consistency: optimistic`, mostly first requests",
        60_000,
        keyed_limit("limit: 100, window: 1m, consistency: optimistic"),
        {3: 1.39},
    ),
    Case(
        "optimistic-daily",
        "5,000 per day with `consistency: optimistic`, mostly first requests",
        60_000,
        keyed_limit("limit: 5000, window: 1d, consistency: optimistic"),
        {3: 1.41},
    ),
    Case(
        "per-client",
        "a concurrency limit per client",
        1_000,
        "connection_limit: { per_client: 20, scope: cluster }",
        {3: 1.4},
    ),
    Case(
        "total",
        "a concurrency limit for the route",
        1_000,
        "connection_limit: { total: 1000, scope: cluster }",
        {3: 1.11},
    ),
    Case(
        "backend",
        "a concurrency limit per backend",
        1_000,
        "backend_connection_limit: { limit: 200, scope: cluster }",
        {3: 1.11},
    ),
    Case(
        "bandwidth",
        "a bandwidth limit per client",
        1_000,
        "bandwidth_limit: { client: { download_per_sec: 10MiB }, scope: cluster }",
        {3: 1.4},
    ),
    Case("auto", "an adaptive backend limit", 1_000, "backend_connection_limit: auto", {3: 1.11}),
]
