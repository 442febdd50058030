"""The way in: runs a command of the command line, or one service of a node."""

from __future__ import annotations

import sys
from typing import NoReturn

from accord.cli.failure import guarded


def main() -> NoReturn:
    """Run the command line of this process."""
    if sys.argv[1:2] == ["serve"]:  # Boot's children: nothing of the command line is imported
        from accord.cli.serve import serve

        sys.exit(serve(sys.argv[2:]))
    from accord.cli.app import run

    sys.exit(guarded(run))
