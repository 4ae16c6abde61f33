"""The limits under test, and the ideal bucket that they are compared with."""

from collections.abc import Iterable
from dataclasses import dataclass

Row = dict[str, str | float]


@dataclass(frozen=True)
class Limit:
    """A token bucket per `X-Key` header, which every fleet serves at the path `/NAME`."""

    name: str
    requests: int
    seconds: int
    burst: int
    # Whether the responses to admitted requests have a `RateLimit` header.
    headers: bool = True

    @property
    def rate(self) -> float:
        return self.requests / self.seconds

    def __str__(self) -> str:
        return f"{self.requests}/{self.seconds}s b{self.burst}"

    def admissions(self, times: Iterable[float]) -> int:
        """Returns how many requests at these times an ideal bucket admits."""
        tokens, last, admitted = float(self.burst), 0.0, 0
        for now in sorted(times):
            tokens, last = min(self.burst, tokens + (now - last) * self.rate), now
            if tokens >= 1:
                tokens, admitted = tokens - 1, admitted + 1
        return admitted


LOGIN = Limit("login", 5, 60, 5)
DAILY = Limit("daily", 10, 86400, 10)
PLAN = Limit("plan", 100, 60, 100)
SILENT = Limit("silent", 100, 60, 100, headers=False)
SMALL = Limit("small", 10, 1, 20)
PAGE = Limit("page", 20, 1, 100)
API = Limit("api", 50, 1, 50)
HOURLY = Limit("hourly", 5000, 3600, 5000)
GLOBAL = Limit("global", 150, 1, 150)
LIMITS = (LOGIN, DAILY, PLAN, SILENT, SMALL, PAGE, API, HOURLY, GLOBAL)
