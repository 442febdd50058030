"""The Thrift definitions are valid for Apache's compiler too."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.support.absent import absent
from tests.support.wire import SERVICES


@pytest.mark.parametrize("service", SERVICES, ids=lambda service: service.name)
def test_apaches_compiler_takes_the_definition(service, tmp_path):
    compiler = shutil.which("thrift")
    if compiler is None:
        absent("There is no thrift compiler here. make deps-system installs it.")
    for language in ("py", "java", "cpp"):
        done = subprocess.run(
            [compiler, "-strict", "-o", tmp_path, "--gen", language, service.path],
            capture_output=True,
            text=True,
            check=False,
        )
        assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
