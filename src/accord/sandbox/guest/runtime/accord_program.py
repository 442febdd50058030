"""The script that starts the program's side of an isolated function test."""

import os

from accord_isolation.program import main  # type: ignore[import-not-found]  # beside this file

_PRELOADED_MODULES = ("math", "typing", "accord_tester")
"""Importing these takes longer than most tests. A test without isolation runs the tester in this sandbox."""

if "ACCORD_PRELOADS" in os.environ:  # set only while a fork server starts
    for _name in _PRELOADED_MODULES:
        __import__(_name)

if __name__ == "__main__":
    main()
