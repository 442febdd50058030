"""The built-in checker as a separate process."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import accord


def test_checker_runs_without_site_packages(tmp_path):
    """As in a sandbox, but without the libraries mounted there for JSON schemas."""
    main = Path(accord.__file__).with_name("checker") / "main.py"
    (tmp_path / "o").write_text("b")
    checks = [{"type": "regex", "options": {"pattern": "a"}, "output": "o"}]
    (tmp_path / "asked").write_text(json.dumps(checks))
    command = [sys.executable, "-I", "-S", str(main), "asked", str(main.parents[1])]
    completed = subprocess.run(command, cwd=tmp_path, capture_output=True, check=True)
    assert json.loads(completed.stdout)["location"] == "line 1"
