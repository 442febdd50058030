"""Compares ``accord eval`` with a data set's own harness, on a first run and on later ones.

Accord keeps what the references have decided, and a harness may keep something too. So each round starts with
empty caches. Its first run has one sample of each problem, and its next runs have all samples.
"""

from __future__ import annotations

import argparse
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from benchmarks.jobs import list_solutions, read_records, run_accord_eval, write_records
from benchmarks.server import describe_ratio, read_machine_cpu_seconds

Tool = Callable[[Path, Path], int]
"""Takes the files of problems and of samples, and returns how many pass. It caches beside the samples."""


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that ``compare`` reads."""
    parser.add_argument(
        "--samples",
        type=Path,
        metavar="FILE",
        help="JSON lines with task_id and completion, in place of the canonical solutions. "
        "The harness runs them without a sandbox",
    )
    parser.add_argument("--every", type=int, default=1, metavar="N", help="take every Nth problem")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--next-runs", type=int, default=1, metavar="N", help="in each round")


def write_runs(data: Path, options: argparse.Namespace) -> Iterator[tuple[str, Path, Path]]:
    """Yield each run's title with its files of problems and of samples, which last until its round ends."""
    problems = read_records(data)[:: options.every]
    by_problem = defaultdict(list)
    for sample in read_records(options.samples) if options.samples else list_solutions(data):
        by_problem[sample["task_id"]].append(sample)
    groups = [by_problem[problem["task_id"]] for problem in problems]
    if not all(groups):
        raise SystemExit(f"Some problems of {data} have no sample.")
    runs = [("first", [group[0] for group in groups])]
    runs += [("next", [sample for group in groups for sample in group])] * options.next_runs
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory() as directory:
            problems_file = write_records(Path(directory, "problems.jsonl"), problems)
            for name, samples in runs:
                samples_file = write_records(Path(directory, "samples.jsonl"), samples)
                yield f"{name} run of {len(samples)} samples", problems_file, samples_file


def measure(tools: Sequence[Tool], problems: Path, samples: Path) -> Iterator[tuple[float, int]]:
    """Yield the machine's CPU seconds while each tool runs, and how many samples it passes."""
    for tool in tools:
        started = read_machine_cpu_seconds()
        passed = tool(problems, samples)
        yield read_machine_cpu_seconds() - started, passed


def compare(url: str, harness: Tool, data: Path, options: argparse.Namespace) -> None:
    """Print the ratios of CPU times for a file of problems, and how many samples each tool has passed."""
    tools = partial(run_accord_eval, url), harness
    pairs = defaultdict(list)
    passed = {}
    for title, problems, samples in write_runs(data, options):
        seconds, passed[title] = zip(*measure(tools, problems, samples), strict=True)
        pairs[title].append(seconds)
    for title, (own, control) in passed.items():
        ratio = describe_ratio(pairs[title], "s")
        print(f"{data.name}, {title}: {ratio}; {own} pass against {control}", flush=True)
