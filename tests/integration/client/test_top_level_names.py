"""``from accord import Client``."""

from __future__ import annotations

import subprocess
import sys

import accord
import accord.client


def test_the_common_names_of_the_client_are_in_the_package():
    assert {"Client", "AsyncClient"} <= set(accord.__all__) <= set(dir(accord))
    for name in accord.__all__:
        assert getattr(accord, name) is getattr(accord.client, name)
    assert not hasattr(accord, "Clinet")


def test_importing_the_package_imports_nothing_else():
    code = "import sys; before = set(sys.modules); import accord; print(set(sys.modules) - before)"
    completed = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert completed.stdout.strip() == b"{'accord'}"
