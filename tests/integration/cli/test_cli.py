"""The command line as a process: its streams, encodings and ports."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from examples.run import ClientExample, ExpectLines, of_client

from accord.cli import errors
from accord.cli.admin.launcher import free_ports
from accord.entrypoints import cli


@pytest.fixture
def accord(monkeypatch, capsys, tmp_path):
    """Runs a command line here; gives its exit code, stdout and stderr."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for name in ("ACCORD_URL", "ACCORD_TOKEN", "ACCORD_DATA"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(signal, "signal", lambda *_: None)

    def call(*argv):
        monkeypatch.setattr(sys, "argv", ["accord", *argv])
        code = errors.guarded(cli.run)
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
def test_an_example_that_is_a_client_prints_what_it_must_or_says_why_it_cannot(
    tmp_path, program, fine, status, skipped
):
    (tmp_path / "client.py").write_text(f"import sys\n{program}\n")
    expect = ExpectLines(lines=("http://127.0.0.1:1",))
    example = ClientExample(title="x", client="client.py", expect=expect)
    found = of_client("http://127.0.0.1:1", example, tmp_path)
    assert (found.as_expected, found.status, found.skipped) == (fine, status, skipped)


def test_what_the_callers_encoding_lacks_is_written_as_an_escape():
    ran = subprocess.run(
        [sys.executable, "-m", "accord", "show", "\N{CHECK MARK}", "--url", "x\N{CHECK MARK}"],
        env={"PYTHONIOENCODING": "ascii", "PATH": "/usr/bin:/bin"},
        check=False,
        capture_output=True,
        text=True,
    )
    assert ran.returncode == 1
    assert "x\\u2713" in ran.stderr
    assert ran.stderr.count("\n") == 1


@pytest.mark.parametrize("closed", [">&-", "2>&-", "<&-", ">&- 2>&- <&-"])
def test_a_closed_standard_stream_is_no_fault(closed):
    command = f'exec "$0" -m accord --version {closed}'
    ran = subprocess.run(
        ["/bin/sh", "-c", command, sys.executable], check=False, capture_output=True, text=True
    )
    assert (ran.returncode, ran.stderr) == (0, "")


def test_output_that_cannot_be_written_is_one_line():
    command = 'exec "$0" -m accord --version >/dev/full'
    ran = subprocess.run(
        ["/bin/sh", "-c", command, sys.executable], check=False, capture_output=True, text=True
    )
    assert (ran.returncode, ran.stderr) == (1, "accord: No space left on device\n")


def test_free_ports_are_those_that_connections_are_not_given():
    first, second = free_ports(2)
    handed_out = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    assert second == first + 1
    assert second < handed_out
    with socket.create_server(("127.0.0.1", first)), socket.create_server(("127.0.0.1", second)):
        pass
