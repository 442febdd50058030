"""Repository checks that need git or a fresh interpreter."""

import re
import subprocess
import sys
from pathlib import Path

from tests.support.paths import ROOT


def tracked_files() -> list[Path]:
    listed = subprocess.run(
        ["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True, check=True
    )
    return [ROOT / name for name in listed.stdout.split("\0") if name]


def test_no_machine_or_registry_is_named():
    forbidden = re.compile(
        rb"https?://[a-z.-]*(pypi|pythonhosted|npmjs|debian\.org/debian)|/(home|root)/[a-z]+/|/"
        + rb"work/"
    )
    for path in tracked_files():
        if path.is_file() and path.suffix not in {".png"} and path.name != "LICENSE":
            assert not forbidden.search(path.read_bytes()), path


def test_client_imports_no_other_accord_package():
    code = (
        "import sys, accord.client; "
        "print([m for m in sys.modules if m.startswith('accord.') and '.client' not in m])"
    )
    completed = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    assert completed.stdout.strip() == "[]"
