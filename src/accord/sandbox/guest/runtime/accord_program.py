"""The script that starts the program's side of an isolated function test."""

import os

from accord_isolation.program import main  # type: ignore[import-not-found]  # beside this file

_PRELOADED_MODULES = ("math", "typing", "accord_tester")
"""The fork server imports these modules once, because importing them takes longer than most tests.

The tester is among them, because a test without isolation runs in the program's sandbox.
"""

if "ACCORD_PRELOADS" in os.environ:  # set only while a fork server starts
    for _name in _PRELOADED_MODULES:
        __import__(_name)

if __name__ == "__main__":
    main()
