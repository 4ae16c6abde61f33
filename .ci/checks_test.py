#!/usr/bin/env python3
"""Tests that the checks fail when they have checked nothing, or have found an error."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parent


class Checks(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(CI, self.root / ".ci", ignore=shutil.ignore_patterns("__pycache__"))
        subprocess.run(["git", "init", "--quiet", self.root], check=True)

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        if text.startswith("#!"):
            path.chmod(0o755)
        return path

    def execute(self, *command, **variables):
        environment = {**os.environ, "PATH": f"{self.root}/bin:{os.environ['PATH']}", **variables}
        return subprocess.run(command, cwd=self.root, env=environment, capture_output=True, text=True, check=False)

    def run_stage(self, name, **variables):
        return self.execute("bash", "-euo", "pipefail", "-c", f"source .ci/stages.sh; {name}", **variables)

    def test_empty_selection_fails(self):
        binary = self.write("binary", '#!/bin/sh\n[ "$*" != --list ] || echo "only: test"\n')
        artifact = {"executable": str(binary), "target": {"name": "a"}, "profile": {"test": True}, "manifest_path": "./a"}
        self.write("artifacts", json.dumps(artifact))
        command = [".ci/run-tests.py", "artifacts", "--tier", "default", "--filter"]
        self.assertEqual(self.execute(*command, "only").returncode, 0)
        result = self.execute(*command, "renamed")
        self.assertEqual(result.returncode, 1)
        self.assertIn("no test", result.stderr)

    def test_missing_advisory_database_fails_on_github(self):
        self.write("bin/cargo", '#!/bin/sh\n[ "$*" != "deny fetch db" ]\n')
        self.assertEqual(self.run_stage("stage_deny", GITHUB_ACTIONS="").returncode, 0)
        self.assertEqual(self.run_stage("stage_deny", GITHUB_ACTIONS="true").returncode, 1)

    def test_build_fails_on_a_lint_in_any_target(self):
        for name in [".cargo/optimized-rustc", "rust-toolchain.toml"]:
            self.write(name, (CI.parent / name).read_text())
        self.write("Cargo.toml", '[package]\nname = "tidegate-base"\nedition = "2024"\n[[test]]\nname = "e2e"\ntest = false\n')
        self.write("Cargo.lock", 'version = 4\n[[package]]\nname = "tidegate-base"\nversion = "0.0.0"\n')
        sources = {"src/lib.rs": "build", "tests/quick.rs": "build", "tests/e2e.rs": "build_e2e", "benches/a.rs": "build_e2e"}
        variables = {"default_tests": "messages", "e2e_tests": "messages", "CARGO_TARGET_DIR": "target"}
        for name in sources:
            self.write(name, "")
        self.assertEqual(self.run_stage("stage_build; stage_build_e2e", **variables).returncode, 0)
        for name, stage in sources.items():
            self.write(name, "pub fn one() -> u8 { return 1; }")
            # The second run compiles nothing.
            for _ in range(2):
                result = self.run_stage(f"stage_{stage}", **variables)
                self.assertEqual(result.returncode, 1, (name, result))
                self.assertIn("needless_return", result.stdout)
            self.write(name, "")

    def test_summary_lists_stages_and_their_slowest_tests(self):
        self.write("logs/passed", "test 70\ne2e 90\n")
        self.write("logs/outdated.log", "Running a\ntest old ... ok <99.0s>\n")
        tests = "".join(f"test t{index} ... ok <{index}.0s>\n" for index in range(1, 22))
        self.write("logs/test.log", f"     Running unittests src/lib.rs (target/debug/deps/base-0f)\n{tests}")
        self.write("logs/e2e.log", "Running e2e\nDURATION queued 2.00\ntest queued ... ok <80.0s>\n")
        lines = [" ".join(line.split()) for line in self.execute(".ci/durations.py", "logs").stdout.splitlines()]
        slowest = [f"{index}.0 s base t{index}" for index in range(21, 1, -1)]
        rows = [line for line in lines if not line.startswith("==")]
        self.assertEqual(rows, [*slowest, "2.0 s e2e queued", "70 s test", "90 s e2e"])

    def test_only_new_python_files_are_checked(self):
        unused_import, untyped = "import os\n", "def identity(value):\n    return value\n"
        self.write(".ci/unchecked-python.txt", ".ci/run-tests.py\n.ci/durations.py\n.ci/checks_test.py\nold.py\n")
        self.write("old.py", unused_import + untyped)
        self.write("new.py", "VALUE = 1\n")
        for name, text, error in [
            ("tests/e2e/client.py", untyped, ""),
            ("tests/e2e/client.py", unused_import, "F401"),
            ("benches/tool.py", untyped, "no-untyped-def"),
        ]:
            with self.subTest(name=name, text=text):
                path = self.write(name, text)
                result = self.run_stage("check_python")
                path.unlink()
                self.assertEqual(result.returncode != 0, bool(error), result)
                self.assertIn(error, result.stdout)


if __name__ == "__main__":
    unittest.main()
