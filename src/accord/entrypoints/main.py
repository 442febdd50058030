"""The way in: runs a command of the command line, or one service of a node."""

from __future__ import annotations

import sys
from typing import NoReturn

from accord.cli.errors import guarded


def main() -> NoReturn:
    """Run the command line of this process."""
    if sys.argv[1:2] == ["serve"]:  # Boot's children: nothing of the command line is imported
        from accord.entrypoints.serve import serve

        sys.exit(serve(sys.argv[2:]))
    from accord.entrypoints.cli import run

    sys.exit(guarded(run))
