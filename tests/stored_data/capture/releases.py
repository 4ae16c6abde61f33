"""The list of releases, and their binaries."""

import os
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

DATA = Path(__file__).resolve().parent.parent
REPOSITORY = DATA.parent.parent


@dataclass(frozen=True)
class Release:
    name: str
    commit: str

    def since(self, first: str) -> bool:
        """Whether this is the release `first` or a later one."""
        names = list(load())
        return names.index(self.name) >= names.index(first)

    def binary(self, directory: Path) -> Path:
        """Returns the binary in `directory`, and builds it first if it is missing."""
        path = directory / self.commit
        if not path.exists():
            directory.mkdir(parents=True, exist_ok=True)
            shutil.copy(_build(self.commit), path)
        return path


def load() -> dict[str, Release]:
    """Returns the releases by name, oldest first."""
    rows = (line.split() for line in (DATA / "releases.txt").read_text().splitlines())
    return {name: Release(name, commit) for name, commit in rows}


def _build(commit: str) -> Path:
    target = REPOSITORY / "target/earlier-releases"
    environment = os.environ | {"CARGO_TARGET_DIR": str(target)}
    with tempfile.TemporaryDirectory() as source:
        archive = subprocess.check_output(["git", "archive", commit], cwd=REPOSITORY)
        # Without new modification times, Cargo would reuse the build of another release.
        subprocess.run(["tar", "--extract", "--touch"], input=archive, cwd=source, check=True)
        command = ["cargo", "build", "--locked", "--bin", "tidegate"]
        subprocess.run(command, cwd=source, env=environment, check=True)
    return target / "debug/tidegate"
