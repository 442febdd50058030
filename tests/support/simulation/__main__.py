"""Run histories, and print each one that fails. The exit code is 1 if any does."""

from __future__ import annotations

import argparse
import gc
import sys

from tests.support.simulation.history import InvariantError, run_history, run_large_history


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.support.simulation", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="the number of seeds")
    parser.add_argument("--executors", type=int, help="run a large history with this many")
    parser.add_argument("--tasks", type=int, default=100_000, help="the tasks of a large history")
    options = parser.parse_args()

    gc.set_threshold(300_000)  # otherwise a large history spends most of its time in collections
    failure_count = 0
    digest = ""
    for seed in range(options.seed, options.seed + options.count):
        try:
            if options.executors:
                digest = run_large_history(seed, options.executors, options.tasks)
            else:
                digest = run_history(seed)
        except InvariantError as error:
            if options.count == 1:
                raise
            failure_count += 1
            print(error, flush=True)

    print(f"{failure_count} of {options.count} failed. The last that passed stored {digest[:16]}.")
    return 1 if failure_count else 0


if __name__ == "__main__":
    sys.exit(main())
