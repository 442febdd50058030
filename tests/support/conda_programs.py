"""Programs from conda-forge that only the tests need. Each is downloaded once for the machine."""

from __future__ import annotations

from pathlib import Path

from accord.core.model.errors import Unavailable
from accord.programs.conda_forge import install_packages
from accord.programs.locate import install_directory
from tests.support.requirements import skip_missing_dependency


def install_for_tests(name: str, *specs: str) -> Path:
    """Return the directory with the packages' executables. Skips the test if they cannot be installed."""
    prefix = install_directory() / "tests" / name
    try:
        install_packages(specs, prefix)
    except Unavailable as error:
        skip_missing_dependency(error.message)
    return prefix / "bin"
