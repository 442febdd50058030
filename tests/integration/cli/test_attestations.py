"""``accord verify`` as a separate process."""

from __future__ import annotations

import subprocess
import sys

import pytest

from accord.judicator.signing import public_key_to_pem
from tests.unit.cli.test_attestations import ATTESTATION, KEY_OPTION, SIGNER


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """The working directory, with the attestation and the public key."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c.json").write_bytes(ATTESTATION)
    (tmp_path / "cluster.pem").write_bytes(public_key_to_pem(SIGNER.public_key))
    monkeypatch.delenv("ACCORD_CLUSTER_KEY", raising=False)
    monkeypatch.setenv("ACCORD_URL", "http://127.0.0.1:1")  # no server listens here
    return tmp_path


@pytest.mark.parametrize(
    ("data", "code"), [(ATTESTATION, 0), (ATTESTATION[:-9], 2)], ids=["valid", "truncated"]
)
def test_verify_works_as_a_subprocess(directory, data, code):
    completed = subprocess.run(
        [sys.executable, "-m", "accord", "verify", "-", *KEY_OPTION],
        input=data,
        capture_output=True,
        check=False,
    )
    assert completed.returncode == code, completed.stderr
    assert completed.stdout.startswith(b"Valid") == (code == 0)
