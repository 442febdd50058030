"""The script that serves a program's functions to a test that runs in another sandbox."""

import os

from accord_isolation.program import main  # type: ignore[import-not-found]  # beside this file

_PRELOADED_MODULES = ("math", "typing", "accord_tester")
"""The modules that are imported once, in the interpreter from which programs are forked, because
importing them takes longer than most tests.

The test runner, ``accord_tester``, is among them, because a test without isolation runs in the
program's sandbox.
"""

if "ACCORD_PRELOADS" in os.environ:  # set only while a fork server starts
    for _name in _PRELOADED_MODULES:
        __import__(_name)

if __name__ == "__main__":
    main()
