"""The checker as a process of its own."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import accord


def test_the_judge_runs_without_any_site_packages_but_for_schemas(tmp_path):
    """As in a box, but for the libraries that it shows."""
    main = Path(accord.__file__).with_name("checker") / "main.py"
    (tmp_path / "o").write_text("b")
    asked = [{"type": "regex", "options": {"pattern": "a"}, "output": "o"}]
    (tmp_path / "asked").write_text(json.dumps(asked))
    command = [sys.executable, "-I", "-S", str(main), "asked"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, check=True)
    assert json.loads(done.stdout)["where"] == "line 1"
