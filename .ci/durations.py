#!/usr/bin/env python3
"""Prints the duration and the slowest tests of each stage that the last `.ci/run` has passed."""

import argparse
import re
from pathlib import Path

# Cargo names a test binary by its source and its file, and run-tests.py by its target.
BINARY = re.compile(r"^ *Running (?:.*/)?(\w+)(?:-[0-9a-f]+\))?$")
RUNNER_DURATION = re.compile(r"^test (\S+) .* <([\d.]+)s>$")
# The runner's figure for an end-to-end test includes the wait for a permit, so the harness reports its own.
PERMIT_DURATION = re.compile(r"DURATION (\S+) ([\d.]+)$")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("logs", type=Path, help="the directory with the logs, usually target/ci-logs")
    parser.add_argument("--tests", type=int, default=20, metavar="COUNT", help="list this many tests per stage")
    args = parser.parse_args()
    stages = [line.split() for line in (args.logs / "passed").read_text().splitlines()]
    for stage, _ in stages:
        durations = read_durations((args.logs / f"{stage}.log").read_text(errors="replace"))
        if durations:
            print(f"== slowest tests of {stage}")
        for name in sorted(durations, key=durations.__getitem__, reverse=True)[: args.tests]:
            print(f"{durations[name]:7.1f} s  {name}")
    print("== duration of each stage; some stages overlap")
    for stage, seconds in stages:
        print(f"{seconds:>7} s  {stage}")


def read_durations(log: str) -> dict[str, float]:
    """Maps the binary and the name of each test to its duration in seconds."""
    durations: dict[str, float] = {}
    binary = ""
    for line in log.splitlines():
        if match := BINARY.match(line):
            binary = match[1]
        elif match := PERMIT_DURATION.search(line):
            durations[f"{binary} {match[1]}"] = float(match[2])
        elif match := RUNNER_DURATION.match(line):
            durations.setdefault(f"{binary} {match[1]}", float(match[2]))
    return durations


if __name__ == "__main__":
    main()
