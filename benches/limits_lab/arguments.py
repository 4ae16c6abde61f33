"""Parsers for command-line arguments."""

import argparse
from collections.abc import Callable, Iterable


def names_from(known: Iterable[str]) -> Callable[[str], list[str]]:
    """Returns a parser for a comma-separated list of `known` names."""

    def parse(text: str) -> list[str]:
        if not set(text.split(",")) <= set(known):
            raise argparse.ArgumentTypeError(f"choose from {', '.join(known)}")
        return text.split(",")

    return parse
