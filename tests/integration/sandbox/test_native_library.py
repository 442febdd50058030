"""The command that builds the native init on a machine without a C compiler."""

from __future__ import annotations

import sys

import pytest

from accord.sandbox.launch import native_library


def test_without_pip_the_compiler_is_downloaded_with_uv(monkeypatch, tmp_path):
    uv = tmp_path / "uv"
    uv.write_text('#!/bin/sh\necho "uv $*" >&2; exit 1')
    uv.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setitem(sys.modules, "pip", None)
    with pytest.raises(SystemExit, match=r"uv pip install .* ziglang=="):
        native_library.main([])
