"""``accord verify`` as a separate process."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from accord.cli import errors
from accord.core.lifecycle.certificate import to_pem
from accord.entrypoints import cli
from tests.unit.cli.test_certificates import AGREED, KEY, SIGNER


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The working directory, with the attestation and the public key."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c.json").write_bytes(AGREED)
    (tmp_path / "cluster.pem").write_text(to_pem(SIGNER.public_key))
    monkeypatch.delenv("ACCORD_CLUSTER_KEY", raising=False)
    monkeypatch.setenv("ACCORD_URL", "http://127.0.0.1:1")  # no server listens here
    return tmp_path


@pytest.fixture
def verify(folder, monkeypatch, capsys):
    """Run ``accord verify`` in-process; return its exit code, stdout and stderr."""
    monkeypatch.setattr(signal, "signal", lambda *_: None)

    def call(*argv):
        monkeypatch.setattr(sys, "argv", ["accord", "verify", *argv])
        code = errors.run_with_error_handling(cli.run)
        return code, *capsys.readouterr()

    return call


@pytest.mark.parametrize(("data", "code"), [(AGREED, 0), (AGREED[:-9] + AGREED[-8:], 2)])
def test_verify_works_as_a_subprocess(folder, data, code):
    completed = subprocess.run(
        [sys.executable, "-m", "accord", "verify", "-", *KEY],
        input=data,
        capture_output=True,
        check=False,
    )
    assert completed.returncode == code, completed.stderr
    assert completed.stdout.startswith(b"Valid") == (code == 0)
