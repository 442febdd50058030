"""The script that runs a function test: test code that calls a submitted program's functions.

With ``--resident`` as the only argument, the tests come from a socket.
"""

import sys

from accord_isolation.tester import main  # type: ignore[import-not-found]  # beside this file

if __name__ == "__main__":
    if sys.argv[1] == "--resident":  # the program's sandbox has no use for that module
        from accord_isolation.resident import main  # type: ignore[import-not-found]
    main()
