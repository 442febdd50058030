"""The command line as a process: its streams, encodings and ports."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from examples.run import ClientExample, ExpectedLines, Server, run_client_example

from accord.cli import errors
from accord.cli.admin.launcher import find_free_ports
from accord.entrypoints import cli


@pytest.fixture
def accord(monkeypatch, capsys, tmp_path):
    """Run the CLI in-process; return its exit code, stdout and stderr."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for name in ("ACCORD_URL", "ACCORD_TOKEN", "ACCORD_DATA"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(signal, "signal", lambda *_: None)

    def call(*argv):
        monkeypatch.setattr(sys, "argv", ["accord", *argv])
        code = errors.run_with_error_handling(cli.run)
        return code, *capsys.readouterr()

    return call


@pytest.mark.parametrize(
    ("program", "fine", "status", "skipped"),
    [
        ("print(sys.argv[1])", True, "success", ""),
        ("print('something else')", False, "success", ""),
        ("print(sys.argv[1]); sys.exit(1)", False, "failed", ""),
        ("print('There is no network.'); sys.exit(77)", True, "skipped", "There is no network."),
    ],
)
def test_client_example_is_checked_or_skipped_with_a_reason(
    tmp_path, program, fine, status, skipped
):
    (tmp_path / "client.py").write_text(f"import sys\n{program}\n")
    expect = ExpectedLines(lines=("http://127.0.0.1:1",))
    example = ClientExample(title="x", client="client.py", expect=expect)
    outcome = run_client_example(Server("http://127.0.0.1:1", "", "auto"), example, tmp_path)
    assert (outcome.as_expected, outcome.status, outcome.skip_reason) == (fine, status, skipped)


def test_unencodable_characters_are_escaped():
    completed = subprocess.run(
        [sys.executable, "-m", "accord", "show", "\N{CHECK MARK}", "--url", "x\N{CHECK MARK}"],
        env={"PYTHONIOENCODING": "ascii", "PATH": "/usr/bin:/bin"},
        check=False,
        capture_output=True,
        text=True,
    )
    assert completed.returncode == 1
    assert "x\\u2713" in completed.stderr
    assert completed.stderr.count("\n") == 1


@pytest.mark.parametrize("closed", [">&-", "2>&-", "<&-", ">&- 2>&- <&-"])
def test_closed_standard_stream_is_not_an_error(closed):
    command = f'exec "$0" -m accord --version {closed}'
    completed = subprocess.run(
        ["/bin/sh", "-c", command, sys.executable], check=False, capture_output=True, text=True
    )
    assert (completed.returncode, completed.stderr) == (0, "")


def test_write_failure_prints_a_one_line_error():
    command = 'unset PYTHONUNBUFFERED; exec "$0" -m accord --version >/dev/full'
    completed = subprocess.run(
        ["/bin/sh", "-c", command, sys.executable], check=False, capture_output=True, text=True
    )
    assert (completed.returncode, completed.stderr) == (1, "accord: No space left on device\n")


def test_free_ports_are_below_the_ephemeral_range():
    first, second = find_free_ports(2)
    first_ephemeral = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    assert second == first + 1
    assert second < first_ephemeral
    with socket.create_server(("127.0.0.1", first)), socket.create_server(("127.0.0.1", second)):
        pass
