"""The CPU time of ``accord eval`` ÷ that of EvalPlus: ``python -m benchmarks.evalplus PYTHON FILE...``.

PYTHON has the package evalplus, and should be the build that runs programs in sandboxes. Each FILE is a
release of HumanEval+ or MBPP+. ``benchmarks.evaluations`` describes the rounds. EvalPlus keeps the results of
the canonical solutions for its next run.

Run it on an idle machine, because it counts the CPU time of all processes.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
from functools import partial
from pathlib import Path

from benchmarks.evaluations import add_options, compare
from benchmarks.server import start_server

HARNESS = """
import os, sys, types
# These would import large libraries that judging does not use.
sys.modules["evalplus.codegen"] = types.SimpleNamespace(run_codegen=None)
sys.modules["datasets"] = types.SimpleNamespace(load_dataset=None)
from evalplus.evaluate import evaluate
evaluate(sys.argv[1], sys.argv[2], parallel=2)
os._exit(0)  # one of its threads sleeps for up to 20 s, in which the idle server would count for it
"""


def run_evalplus(python: str, problems: Path, samples: Path) -> int:
    """Return how many samples pass both the base and the plus inputs."""
    dataset = "mbpp" if b'"Mbpp/' in samples.read_bytes() else "humaneval"
    env = {
        **os.environ,
        "XDG_CACHE_HOME": str(samples.parent),
        f"{dataset.upper()}_OVERRIDE_PATH": str(problems),
    }
    argv = [python, "-c", HARNESS, dataset, str(samples)]
    subprocess.run(argv, env=env, check=True, capture_output=True)
    report = samples.with_name(f"{samples.stem}_eval_results.json")
    by_problem = json.loads(report.read_bytes())["eval"]
    report.unlink()  # or the next run would only read it
    return sum(
        result["base_status"] == result["plus_status"] == "pass"
        for results in by_problem.values()
        for result in results
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("python", metavar="PYTHON")
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE")
    add_options(parser)
    options = parser.parse_args()
    with start_server() as url:
        for data in options.files:
            compare(url, partial(run_evalplus, options.python), data, options)


if __name__ == "__main__":
    main()
