"""The script that runs a function test: test code that calls a submitted program's functions."""

import sys

from accord_isolation import tester  # type: ignore[import-not-found]  # beside this file


def main() -> None:
    """Run one test, or with ``--resident`` those from a socket. The fork server calls this directly."""
    if sys.argv[1] == "--resident":
        from accord_isolation import resident  # the program's sandbox has no use for it

        resident.main()
    tester.main()


if __name__ == "__main__":
    main()
