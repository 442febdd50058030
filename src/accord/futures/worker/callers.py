"""Finds out which code is accessing a file or an environment variable right now."""

from __future__ import annotations

import sys
from types import FrameType

_HELPER_MODULES = frozenset(
    {
        "_collections_abc",
        "collections",
        "genericpath",
        "glob",
        "os",
        "pathlib",
        "posixpath",
        __name__.partition(".")[0],
    }
)
"""These modules access files and variables on behalf of the code that calls them."""


def find_accessing_frame() -> tuple[FrameType, str, bool]:
    """Return the frame of the accessing code, the name of the function that it has called, and whether
    that is a glob.
    """
    frame = sys._getframe()  # inspect is slow to import
    called_function = ""
    is_glob = False
    while frame.f_back:
        module = frame.f_globals.get("__name__") or ""
        function = frame.f_code.co_name
        if module.partition(".")[0] not in _HELPER_MODULES:
            break
        if function == "resolve":  # its result does not depend on whether the path exists
            break
        if module == "glob" or function in ("glob", "rglob"):
            is_glob = True
        called_function = function
        frame = frame.f_back
    return frame, called_function, is_glob


def is_own_code(frame: FrameType, root: str) -> bool:
    """Return whether a frame runs the script or a module of the project at ``root``, and not a library."""
    return frame.f_globals.get("__name__") == "__main__" or frame.f_code.co_filename.startswith(
        root
    )
