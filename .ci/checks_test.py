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

    def test_only_new_python_files_are_checked(self):
        unused_import, untyped = "import os\n", "def identity(value):\n    return value\n"
        self.write(".ci/unchecked-python.txt", ".ci/run-tests.py\n.ci/checks_test.py\nold.py\n")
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
