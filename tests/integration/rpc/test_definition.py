"""The Thrift definitions are valid for Apache's compiler too."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.support.missing_dependency import skip_missing_dependency
from tests.support.wire import SERVICES


@pytest.mark.parametrize("service", SERVICES, ids=lambda service: service.name)
def test_apache_thrift_compiler_accepts_the_definition(service, tmp_path):
    compiler = shutil.which("thrift")
    if compiler is None:
        skip_missing_dependency("There is no thrift compiler here. make deps-system installs it.")
    for language in ("py", "java", "cpp"):
        completed = subprocess.run(
            [compiler, "-strict", "-o", tmp_path, "--gen", language, service.path],
            capture_output=True,
            text=True,
            check=False,
        )
        assert (completed.returncode, completed.stdout, completed.stderr) == (0, "", "")
