#!/usr/bin/env python3
"""Prints a CycloneDX software bill of materials for a static binary that this host has built from these sources."""

import argparse
import hashlib
import json
import os
import re
import subprocess
import tomllib
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).resolve().parent.parent


@dataclass(frozen=True)
class Component:
    """A crate, or a library that the toolchain links."""

    ecosystem: str
    name: str
    version: str
    license: str
    sha256: str | None = None

    @property
    def purl(self) -> str:
        return f"pkg:{self.ecosystem}/{self.name}@{quote(self.version)}"

    def to_json(self) -> dict[str, object]:
        return {
            "type": "library",
            "bom-ref": self.purl,
            "name": self.name,
            "version": self.version,
            "purl": self.purl,
            "licenses": [{"expression": self.license}] if self.license else [],
            "hashes": hashes(self.sha256),
        }


def hashes(sha256: str | None) -> list[dict[str, str]]:
    return [{"alg": "SHA-256", "content": sha256}] if sha256 else []


def output_of(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, text=True).strip()


def linked_crates() -> tuple[Component, dict[Component, set[Component]]]:
    """Returns the root crate and the direct dependencies of each crate.

    `cargo tree` resolves features as the build does, whereas `cargo metadata` adds those of the tests.
    """
    locked = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    checksums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in locked}
    options = "--locked --color never --package tidegate --edges normal,no-proc-macro --prefix depth"
    graph: dict[Component, set[Component]] = defaultdict(set)
    ancestors: list[Component] = []
    for line in output_of("cargo", "tree", *options.split(), "--format", "|{l}|{p}").splitlines():
        depth, licenses, package = line.split("|", 2)
        name, version = package.split()[:2]
        version = version.removeprefix("v")
        checksum = checksums[name, version]
        # Only crates from the registry have a checksum. Older crates write SPDX's OR as a slash.
        ecosystem = "cargo" if checksum else "generic"
        crate = Component(ecosystem, name, version, re.sub(r"\s*/\s*", " OR ", licenses), checksum)
        del ancestors[int(depth) :]
        if ancestors:
            graph[ancestors[-1]].add(crate)
        ancestors.append(crate)
    return ancestors[0], graph


def toolchain_libraries() -> set[Component]:
    rust = output_of("rustc", "--version").split()[1]
    glibc = str(os.confstr("CS_GNU_LIBC_VERSION")).split()[1]
    gcc = output_of("gcc", "-dumpfullversion")
    return {
        Component("generic", "rust-std", rust, "MIT OR Apache-2.0"),
        Component("generic", "glibc", glibc, "LGPL-2.1-or-later"),
        Component("generic", "libgcc", gcc, "GPL-3.0-or-later WITH GCC-exception-3.1"),
    }


def bill_of_materials(binary: Path) -> dict[str, object]:
    root, graph = linked_crates()
    graph[root] |= toolchain_libraries()
    libraries = sorted({child for children in graph.values() for child in children}, key=lambda child: child.purl)
    digest = hashlib.sha256(binary.read_bytes()).hexdigest()
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": {**root.to_json(), "type": "application", "hashes": hashes(digest)}},
        "components": [library.to_json() for library in libraries],
        "dependencies": [
            {"ref": parent.purl, "dependsOn": sorted(child.purl for child in graph.get(parent, ()))}
            for parent in [root, *libraries]
        ],
    }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    print(json.dumps(bill_of_materials(parser.parse_args().binary), indent=2))
