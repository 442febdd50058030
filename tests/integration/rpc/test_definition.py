"""The Thrift definitions are valid for Apache's compiler too."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.wire import SERVICES


@pytest.mark.parametrize("service", SERVICES, ids=lambda service: service.name)
@pytest.mark.requires("thrift")
def test_apache_thrift_compiler_accepts_the_definition(service, tmp_path):
    for language in ("py", "java", "cpp"):
        completed = subprocess.run(
            ["thrift", "-strict", "-o", tmp_path, "--gen", language, service.path],
            capture_output=True,
            text=True,
            check=False,
        )
        assert (completed.returncode, completed.stdout, completed.stderr) == (0, "", "")
