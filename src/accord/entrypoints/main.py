"""The main entry point: runs a CLI command or one service of a node."""

from __future__ import annotations

import gc
import sys
from typing import NoReturn

from accord.cli.errors import EXIT_UNAVAILABLE, print_error, run_with_error_handling
from accord.cli.process_list import hide_secret_arguments
from accord.cli.server_extra import has_server_extra, server_extra_hint

_COMMAND_GC_OBJECTS = 250_000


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

    # The imports of a command are most of its life, so not even one collection should visit them.
    gc.set_threshold(_COMMAND_GC_OBJECTS)
    hide_secret_arguments()
    from accord.entrypoints.cli import run

    exit_code = run_with_error_handling(run)
    gc.freeze()  # the collections at exit would visit every module
    sys.exit(exit_code)
