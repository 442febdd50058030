"""CPU time per HumanEval problem: ``accord eval`` against human-eval's own harness, which has no sandbox.

Usage: ``python -m benchmarks.evaluation DIRECTORY``, with a checkout of github.com/openai/human-eval.

Each judges the 164 canonical solutions, twice each. Accord's time is that of the command, the server
and both sandboxes. The control runs each solution and its test as a bare process. The harness and the
control use the Python of the sandboxes.
"""

from __future__ import annotations

import gzip
import json
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from accord.executor.toolchains import DEFAULT_PATH
from benchmarks.compat_apis import descendant_cpu_seconds
from benchmarks.echo import start_server

ROUNDS = 3
SAMPLES_PER_PROBLEM = 2
PYTHON = shutil.which("python3", path=DEFAULT_PATH) or sys.executable
HARNESS = """
import sys
from concurrent.futures import ThreadPoolExecutor
from human_eval.data import read_problems, stream_jsonl
from human_eval.execution import check_correctness
problems = read_problems()
def judge(sample):
    return check_correctness(problems[sample["task_id"]], sample["completion"], 60.0)["passed"]
with ThreadPoolExecutor(2) as pool:
    assert all(pool.map(judge, stream_jsonl(sys.argv[1])))
"""
"""What its command does, without the imports of NumPy and tqdm, which would make each fork slower."""


def measure_cpu_seconds(work: Callable[[], object]) -> float:
    """Return the CPU time that this process's descendants use during ``work``."""

    def total() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime + descendant_cpu_seconds()

    before = total()
    work()
    return total() - before


def run_bare(programs: list[Path]) -> None:
    for program in programs:
        subprocess.run([PYTHON, program], check=True, stdout=subprocess.DEVNULL)


def run_accord(url: str, problems: Path, samples: Path) -> None:
    argv = [sys.executable, "-m", "accord", "eval", str(problems), str(samples), "--url", url]
    summary = json.loads(subprocess.check_output([*argv, "--quiet", "--json"]))
    assert (summary["pass@1"], summary["unisolated"]) == (1, {}), summary


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    checkout = Path(sys.argv[1]).absolute()
    data = checkout / "data" / "HumanEval.jsonl.gz"
    problems = list(map(json.loads, gzip.decompress(data.read_bytes()).splitlines()))
    with tempfile.TemporaryDirectory() as directory, start_server() as (url, _):
        samples, programs = Path(directory, "samples.jsonl"), []
        lines = [{"task_id": p["task_id"], "completion": p["canonical_solution"]} for p in problems]
        samples.write_text("".join(f"{json.dumps(line)}\n" for line in lines) * SAMPLES_PER_PROBLEM)
        for number, problem in enumerate(problems):
            programs.append(Path(directory, f"problem_{number}.py"))
            text = "{prompt}{canonical_solution}\n{test}\ncheck({entry_point})\n".format(**problem)
            programs[-1].write_text(text)
        harness_argv = [PYTHON, "-c", HARNESS, str(samples)]
        works: dict[str, tuple[Callable[[], object], int]] = {
            "bare process": (partial(run_bare, programs), 1),
            "human-eval": (
                partial(subprocess.run, harness_argv, cwd=checkout, check=True),
                SAMPLES_PER_PROBLEM,
            ),
            "accord eval": (partial(run_accord, url, data, samples), SAMPLES_PER_PROBLEM),
        }
        costs: dict[str, list[float]] = {name: [] for name in works}
        for number in range(ROUNDS):
            for name, (work, repeats) in works.items():
                costs[name].append(1000 * measure_cpu_seconds(work) / repeats / len(problems))
            figures = ", ".join(f"{name} {values[-1]:.1f} ms" for name, values in costs.items())
            print(f"round {number + 1}: {figures}", flush=True)
    for name, values in costs.items():
        ratios = [cost / bare for cost, bare in zip(values, costs["bare process"], strict=True)]
        print(f"{name}: {statistics.median(values):.1f} ms, ratio {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
