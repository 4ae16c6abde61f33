"""Disturbs the traffic in the benchmark's network namespace."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def dropping(match: str) -> Iterator[None]:
    """Drops the packets that match an nftables expression. They are dropped on input, so that the sender gets no error."""
    subprocess.run(["nft", "-f", "-"], check=True, text=True, input=f"""table ip cut {{
        chain tag {{ type filter hook output priority 0; {match} mark set 1; }}
        chain discard {{ type filter hook input priority 0; mark 1 drop; }}\n}}\n""")
    yield
    subprocess.run(["nft", "delete table ip cut"], check=True)
