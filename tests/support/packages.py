"""Writes problem packages for tests."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path


def write_files(root: Path, files: Mapping[str, str]) -> Path:
    """Write text files by relative path, and return ``root``."""
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


def case_files(*names: str) -> dict[str, str]:
    """Return test cases under ``data`` whose input and answer are their own names."""
    return {f"data/{name}.{kind}": f"{name}\n" for name in names for kind in ("in", "ans")}
