#!/usr/bin/env python3
"""Runs the tests of one tier from binaries that Cargo has built.

The `#[ignore]` attribute of a test selects its tier, so that every test belongs to exactly one:

    no attribute                    default
    #[ignore = "release: REASON"]   release
    #[ignore = "generator: REASON"] generator, which rewrites tracked files and runs only by name
    any other reason                slow
"""

import argparse
import json
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, get_args

Tier = Literal["default", "slow", "release", "generator"]

IGNORED = re.compile(r"^test (\S+)(?: - should panic)? \.\.\. ignored(?:, (.*))?$", re.MULTILINE)


@dataclass(frozen=True)
class Binary:
    """A test executable, the name of its Cargo target, and the directory of its package."""

    path: Path
    target: str
    directory: Path

    def output(self, *arguments: str) -> str:
        return subprocess.check_output([self.path, *arguments], cwd=self.directory, text=True)

    def list_tests(self, *arguments: str) -> list[str]:
        return re.findall(r"^(\S+): test$", self.output("--list", *arguments), re.MULTILINE)


def main() -> int:
    args = parse_arguments()
    # The tests of a procedural macro link the standard library dynamically.
    libraries = subprocess.check_output(["rustc", "--print", "target-libdir"], text=True).strip()
    os.environ["LD_LIBRARY_PATH"] = os.pathsep.join(filter(None, [os.getenv("LD_LIBRARY_PATH"), libraries]))
    passed = True
    selected_count = 0
    for binary in read_binaries(args.artifacts):
        if binary.target in args.exclude_target or args.target not in (None, binary.target):
            continue
        names = [name for name, tier in assign_tiers(binary).items() if is_selected(name, tier, args)]
        selected_count += len(names)
        if args.list:
            sys.stdout.writelines(f"{binary.target} {name}\n" for name in names)
        elif names:
            passed &= run(binary, names, args.threads)
    if selected_count == 0:
        sys.exit(f"no test in the tiers {args.tier} matches {args.filter!r}; check the filter and the #[ignore] reasons")
    return 0 if passed else 1


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("artifacts", type=Path, help="the output of `cargo test --no-run --message-format json`")
    parser.add_argument("--tier", action="append", required=True, choices=get_args(Tier), help="run this tier")
    parser.add_argument("--target", metavar="NAME", help="run only this binary")
    parser.add_argument("--exclude-target", action="append", default=[], metavar="NAME", help="skip this binary")
    parser.add_argument("--filter", default="", metavar="REGEX", help="run only the tests whose name matches")
    parser.add_argument(
        "--skip-default", action="append", default=[], metavar="REGEX", help="skip these tests of the default tier"
    )
    parser.add_argument("--threads", type=int, default=8, help="run this many tests concurrently")
    parser.add_argument("--list", action="store_true", help="print the tests instead of running them")
    return parser.parse_args()


def read_binaries(artifacts: Path) -> list[Binary]:
    messages = [json.loads(line) for line in artifacts.read_text().splitlines()]
    binaries = [
        Binary(Path(message["executable"]), message["target"]["name"], Path(message["manifest_path"]).parent)
        for message in messages
        if message.get("executable") and message["profile"]["test"]
    ]
    if not binaries:
        sys.exit(f"{artifacts} lists no test binary; run the stage that builds it")
    return sorted(binaries, key=lambda binary: binary.target)


def assign_tiers(binary: Binary) -> dict[str, Tier]:
    """Maps every test of the binary to its tier."""
    tiers: dict[str, Tier] = dict.fromkeys(binary.list_tests(), "default")
    ignored = binary.list_tests("--ignored")
    # `--list` omits the reasons, but the runner prints them when it skips the tests.
    reasons = dict(IGNORED.findall(binary.output("--exact", *ignored))) if ignored else {}
    for name in ignored:
        tiers[name] = tier_of(reasons[name])
    return tiers


def tier_of(reason: str) -> Tier:
    if reason.startswith("release:"):
        return "release"
    if reason.startswith("generator:"):
        return "generator"
    return "slow"


def is_selected(name: str, tier: Tier, args: argparse.Namespace) -> bool:
    if tier == "default" and any(re.search(pattern, name) for pattern in args.skip_default):
        return False
    return tier in args.tier and re.search(args.filter, name) is not None


def run(binary: Binary, names: list[str], threads: int) -> bool:
    """Runs the named tests, and returns whether all passed. The output includes their durations."""
    print(f"Running {binary.target}", flush=True)
    options = ["--include-ignored", "--exact", f"--test-threads={threads}"]
    command = [Path(__file__).resolve().with_name("timed-test"), binary.path, *options, *names]
    # The seed is the same as in .cargo/config.toml.
    environment = {"PROPTEST_RNG_SEED": "1", **os.environ, "TIDEGATE_E2E_DURATIONS": "1"}
    return subprocess.run(command, cwd=binary.directory, env=environment, check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
