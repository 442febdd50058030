"""Recordings of released versions, one directory each, for the promises in docs/compatibility.md.

``python -m tests.support.releases VERSION`` records one. A recording is never changed or deleted.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

RELEASES_DIR = Path(__file__).parent
RELEASES = sorted(RELEASES_DIR.glob("[0-9]*.*.*"))


def find_changes(recorded: Any, current: Any, path: str = "") -> list[str]:
    """Return where one JSON value differs from the recorded one. An added key is not a change."""
    if isinstance(recorded, dict) and isinstance(current, dict):
        pairs = [(key, recorded[key], current.get(key, "(missing)")) for key in recorded]
    elif isinstance(recorded, list) and isinstance(current, list) and len(recorded) == len(current):
        pairs = [(index, item, current[index]) for index, item in enumerate(recorded)]
    else:
        return [] if recorded == current else [f"{path}: was {recorded!r}, is {current!r}"]
    return [change for key, old, new in pairs for change in find_changes(old, new, f"{path}.{key}")]
