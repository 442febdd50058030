"""The CPU time of ``accord eval`` ÷ that of human-eval: ``python -m benchmarks.humaneval CHECKOUT``.

CHECKOUT is a clone of github.com/openai/human-eval. ``benchmarks.evaluations`` describes the rounds.

Run it on an idle machine, because it counts the CPU time of all processes.
"""

from __future__ import annotations

import argparse
from functools import partial
from pathlib import Path

from benchmarks.evaluations import add_options, compare
from benchmarks.jobs import find_human_eval_problems, run_human_eval
from benchmarks.server import start_server

LIMIT_SECONDS = 3
"""The default of both tools."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("checkout", type=Path, metavar="CHECKOUT")
    add_options(parser)
    options = parser.parse_args()
    harness = partial(run_human_eval, options.checkout, limit_seconds=LIMIT_SECONDS)
    with start_server() as url:
        compare(url, harness, find_human_eval_problems(options.checkout), options)


if __name__ == "__main__":
    main()
