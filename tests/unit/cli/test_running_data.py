"""Commands refuse a data directory in which Accord runs, and leave it untouched."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from accord.boot.data_dir import DataLayout
from accord.boot.errors import AlreadyRunning
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import EXECUTOR
from accord.entrypoints.cli import build_app
from accord.tls.authority import CertificateAuthority
from tests.support.tls_credentials import issue_credentials


def snapshot(directory: Path) -> dict[Path, tuple[int, int, bytes]]:
    """Return the mode, modification time and content of everything in a directory."""
    return {
        path: (
            path.stat().st_mode,
            path.stat().st_mtime_ns,
            path.read_bytes() if path.is_file() else b"",
        )
        for path in (directory, *directory.rglob("*"))
    }


NOW = 1_700_000_000.0


@pytest.mark.parametrize(
    "command",
    [
        "node join TOKEN",
        "node run executor --node-join TOKEN",
        "node run gateway --node-join TOKEN",
        "node run judicator --node-join TOKEN",
        "up --join",
        "up --gateway-tokens",
        "cluster init",
    ],
)
def test_a_second_command_changes_nothing(tmp_path, monkeypatch, command):
    monkeypatch.setattr(os, "umask", lambda _: 0o022)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    other_cluster = CertificateAuthority.generate(NOW)
    token = other_cluster.sign_join_token(JoinToken(id=bytes(8), role=EXECUTOR, expires=1 << 40))
    layout = DataLayout(tmp_path / "data")
    argv = [*command.replace("TOKEN", token).split(), "--data", str(layout.root)]
    with layout.claim():
        authority = CertificateAuthority.generate(NOW)
        issue_credentials(authority, layout.root, EXECUTOR, "node")
        (layout.root / "store").mkdir()
        layout.url_file.write_text("e1")
        layout.create_dirs()  # makes the above private, as each command would
        before = snapshot(layout.root)
        with pytest.raises(AlreadyRunning, match=f"pid {os.getpid()}.*--data"):
            build_app()(argv, standalone_mode=False)
        assert snapshot(layout.root) == before


def test_a_claim_removes_the_url_of_a_killed_server_and_ends_with_its_context(tmp_path):
    layout = DataLayout(tmp_path)
    layout.create_dirs()
    for _ in range(2):
        layout.url_file.write_text("stale")
        with layout.claim():
            assert not layout.url_file.exists()
        assert layout.pid_file("boot").read() is None
