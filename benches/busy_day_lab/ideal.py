"""Computes the outcomes of an ideal balancer, as the reference for the measured rows."""

import heapq

from .model import Outcome, Request, Scenario


def ideal(scenario: Scenario, requests: list[Request]) -> list[Outcome]:
    """One queue feeds the fastest free slot. A request may wait for half of its deadline."""
    slots = [spec for spec in scenario.backends for _ in range(spec.slots)]
    busy = sorted((spec.starts_at, spec.slowness) for spec in slots)
    free: list[float] = []
    waiting: list[tuple[bool, Request]] = []
    arrivals, outcomes = requests[::-1], []
    while arrivals or waiting:
        if busy and (not arrivals or busy[0][0] <= arrivals[-1].at):
            now, slowness = heapq.heappop(busy)
            heapq.heappush(free, slowness)
        else:
            request = arrivals.pop()
            now = request.at
            heapq.heappush(waiting, (request.flow.is_background, request))
        while free and waiting:
            request = heapq.heappop(waiting)[1]
            if now - request.at > request.flow.deadline / 2:
                outcomes.append(Outcome(request, "503", now - request.at))
                continue
            slowness = heapq.heappop(free)
            end = now + request.work * slowness
            heapq.heappush(busy, (end, slowness))
            latency = end - request.at + request.flow.transfer_time + request.flow.streams_for
            outcomes.append(
                Outcome(request, "200" if latency <= request.flow.deadline else "timeout", latency)
            )
    return outcomes
