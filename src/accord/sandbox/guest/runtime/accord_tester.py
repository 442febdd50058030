"""The script that runs a function test: test code that calls a submitted program's functions."""

import sys

from accord_isolation.tester import main as run_one_test  # type: ignore[import-not-found]


def main() -> None:
    """Run one test, or with ``--resident`` those from a socket. The fork server calls this directly."""
    if sys.argv[1] == "--resident":
        # The program's sandbox has no use for this module.
        from accord_isolation.resident import main as run_tests  # type: ignore[import-not-found]

        run_tests()
    run_one_test()


if __name__ == "__main__":
    main()
