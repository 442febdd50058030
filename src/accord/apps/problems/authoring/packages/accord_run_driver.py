"""Starts the teacher's test program (the driver), and compares what it prints with the expected output.

``included_tests`` adds this file to the problem. It runs in the tests' sandbox, and may use only the
standard library.
"""

# accord: test runner

from __future__ import annotations

import os
import re
import runpy
import sys
from pathlib import Path

_STREAM_PATHS = tuple(Path(f".accord-driver-{name}") for name in ("stdin", "stdout", "stderr"))
"""The files for the driver's standard streams.

A test that writes a file normally has to share the submission's sandbox, because the submission might
need that file. Files with these names are exempt from that rule.
"""
_PYTEST_ERROR_PATTERN = re.compile(r"^E +(.+)", re.MULTILINE)
_EXCEPTION_PATTERN = re.compile(r"^\w{0,100}(?:Error|Exception)\b.*", re.MULTILINE)
_MAX_SEARCH_BYTES = 1 << 20


def run_driver(name: str, argv: list[str], stdin: bytes, expected: bytes) -> None:
    """Raise SystemExit with a message, unless the driver succeeds and prints the expected lines."""
    _STREAM_PATHS[0].write_bytes(stdin.replace(b"\r\n", b"\n"))
    for fd, path in enumerate(_STREAM_PATHS):
        os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT if fd else os.O_RDONLY), fd)

    sys.argv = argv
    exit_code = None
    sys.path.insert(0, str(Path(argv[0]).absolute().parent))
    exit_request = None
    try:
        runpy.run_path(argv[0], run_name="__main__")
    except SystemExit as request:
        exit_code = request.code
        exit_request = request

    for stream in (sys.stdout, sys.__stdout__, sys.__stderr__):
        if stream is not None and not stream.closed:
            stream.flush()
    stdout, stderr = (path.read_bytes() for path in _STREAM_PATHS[1:])
    if exit_code or _split_lines(stdout) != _split_lines(expected):
        sys.exit(f"{name}: {_find_reason(stderr + stdout, exit_code)}")

    if exit_request is not None:
        # Pass the exit on. The test harness verifies that the driver requested it, and not the
        # submission.
        raise exit_request


def _split_lines(output: bytes) -> list[bytes]:
    return [line.rstrip() for line in output.rstrip().splitlines()]


def _find_reason(output: bytes, exit_code: object) -> str:
    """Return the first error lines that pytest or unittest printed."""
    text = output[:_MAX_SEARCH_BYTES].decode("utf-8", "replace")
    if errors := _PYTEST_ERROR_PATTERN.findall(text)[:2] or _EXCEPTION_PATTERN.findall(text)[:1]:
        return "; ".join(errors)
    return exit_code if isinstance(exit_code, str) else "The test failed."
