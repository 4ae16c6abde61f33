"""Copies the results of a scenario into the repository."""

import gzip
import json
import shutil
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

# Larger files get the suffix `.packed.gz`, and the tests unpack them.
MAX_PLAIN_BYTES = 32 << 10


@dataclass(frozen=True)
class Fixtures:
    """The directory of one release."""

    directory: Path

    def save(
        self,
        name: str,
        source: Path,
        expected: Mapping[str, object],
        only: Sequence[str] = ("**/*",),
    ) -> None:
        """Replaces the fixture `name` with the files of `source` that match a pattern in `only`.

        `expected` has the values that differ in each run, as the release has reported them.
        """
        target = self.directory / name
        if target.exists():
            shutil.rmtree(target)
        for path in (path for pattern in only for path in source.glob(pattern)):
            # The lock has no contents, and every start creates it.
            if path.is_file() and path.name != "lock":
                _write(target / path.relative_to(source), path.read_bytes())
        values = {"captured_ms": time.time_ns() // 1_000_000, **expected}
        _write(target / "expected.json", json.dumps(values, indent=2).encode() + b"\n")


def _write(path: Path, contents: bytes) -> None:
    if len(contents) > MAX_PLAIN_BYTES:
        path, contents = path.with_name(f"{path.name}.packed.gz"), gzip.compress(contents, mtime=0)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(contents)
