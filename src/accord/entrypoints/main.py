"""The main entry point: runs a CLI command or one service of a node."""

from __future__ import annotations

import gc
import sys
from typing import NoReturn

from accord.cli.errors import EXIT_UNAVAILABLE, print_error, run_with_error_handling
from accord.cli.process_list import hide_secret_arguments
from accord.cli.server_extra import has_server_extra, server_extra_hint


def main() -> NoReturn:
    """Run the command line of this process."""
    # Imports create many objects and little garbage, and by default the garbage collector runs after
    # every 700 objects.
    gc.set_threshold(50_000, 20, 100)
    # A service that the supervisor has started does not need the CLI's imports.
    if sys.argv[1:2] == ["serve"]:
        if not has_server_extra():
            print_error(f"'accord serve' needs the server extra. {server_extra_hint()}")
            sys.exit(EXIT_UNAVAILABLE)
        from accord.entrypoints.serve import serve

        sys.exit(serve(sys.argv[2:]))
    hide_secret_arguments()
    from accord.entrypoints.cli import run

    sys.exit(run_with_error_handling(run))
