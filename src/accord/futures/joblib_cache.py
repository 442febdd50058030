"""Recognizes the files of a ``joblib.Memory``, which calls share although they share no file system.

Each cached function has a directory with its code in ``func_code.py``, and a subdirectory for each result,
named after the hash of the arguments (``joblib/_store_backends.py``). Any call's version of a result is as
good as another's, so these files never conflict.
"""

from __future__ import annotations

import re
import shutil
from contextlib import suppress
from pathlib import Path

from accord.futures.worker.wire import JOBLIB_CODE_FILE

GITIGNORE_LINES = ["# Created by joblib automatically.", "*"]
"""What joblib writes into a cache's .gitignore. It keeps the cache out of Git, and protects no secret."""
RESULT_FILE = "output.pkl"
RESULT_FILES = (RESULT_FILE, "metadata.json")
_RESULT_DIR_PATTERN = re.compile(r"[0-9a-f]{32}")


def find_function_dir(path: Path) -> Path | None:
    """Return the directory of the cached function that a file belongs to, or None for any other file."""
    if path.name == JOBLIB_CODE_FILE:
        return path.parent
    is_in_result_dir = _RESULT_DIR_PATTERN.fullmatch(path.parent.name)
    if is_in_result_dir and path.name in RESULT_FILES:
        return path.parent.parent
    return None


def is_in_cache(path: Path) -> bool:
    """Return whether a path, which need not exist, is below a directory that joblib has marked as a cache."""
    for directory in path.parents:
        with suppress(OSError):  # the directory has no such file
            text = (directory / ".gitignore").read_text(errors="replace")
            if text.splitlines()[:2] == GITIGNORE_LINES:
                return True
    return False


def delete_outdated_results(code_file: Path, new_code: bytes) -> None:
    """Delete a function's results if its code is about to change, as joblib has done in the sandbox.

    They would otherwise pass for results of the new code. Raises OSError.
    """
    if not code_file.exists():
        return
    # The first line is a comment with the function's position, which joblib does not compare.
    if code_file.read_bytes().splitlines()[1:] == new_code.splitlines()[1:]:
        return

    for entry in code_file.parent.iterdir():
        if _RESULT_DIR_PATTERN.fullmatch(entry.name):
            shutil.rmtree(entry)
