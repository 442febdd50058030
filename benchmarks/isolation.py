"""Does isolation change the outcome of a test? Compares Accord with plain pytest, on mutated solutions.

Usage: ``python -m benchmarks.isolation DIRECTORY [MUTANTS]``

DIRECTORY holds exercises, either as Accord's packages with ``unit_tests``, or as ``exercises/practice`` of
github.com/exercism/python does. MUTANTS is the number per exercise, which cosmic-ray makes (the dependency
group ``system``). A mutant that never ends under plain pytest is replaced by the next one. So is one whose
``==`` is true for all of its objects: that is the attack which isolation has to fail.

Tests are classified as ``accord problem push`` does: by what their source shows, and then by running the
reference solution in isolation. To save the start of pytest, one sandbox runs all tests of a kind. A
test that a mutant passes with more capabilities than the reference then runs alone, as for a submission.
"""

from __future__ import annotations

import importlib
import json
import os
import random
import re
import resource
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from _pytest.config import default_plugins
from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code

from accord.apps.problems.authoring.unit_tests.programs import accord_pytest
from accord.apps.problems.authoring.unit_tests.pytest_environment import provide_pytest
from accord.client import Client, Task
from accord.core.grading.function_tests import HELPERS_PATH
from accord.core.model.result import CAPABILITIES
from accord.sandbox.guest.runtime import accord_analysis
from benchmarks.server import start_server

DEFAULT_MUTANTS = 8
MAX_MEMORY_BYTES = 1 << 30
PASSED, NOT_PASSED, ALWAYS_EQUAL = ".", "F", "="
SEEDING = """
import pytest, random, unittest.mock
unittest.mock.patch("time.time", lambda: 1e9).start()
@pytest.fixture(autouse=True)
def seed_random_numbers(): random.seed(0)
"""
"""Without it, two runs of a mutant that rolls dice, or seeds them with the time, disagree by chance."""
SESSION = """\
__isolation_verified__ = True
import json, sys
from accord_pytest import run_pytest
tests = json.loads({tests!r})
used = dict()
class Tester:  # the real one does this only when its one test has ended
    def pytest_runtest_logreport(self, report):
        for program in [f._program for f in sys.meta_path if hasattr(f, "_program")]:
            if report.when == "call":
                is_disputed, notes = program.take_disputes(), program.take_notes()
                report.outcome = "failed" if is_disputed and not {is_live} else report.outcome
                names = tuple(sorted(notes - {{"copies"}}))
                used[report.nodeid] = names if names in {sets!r} else None
outcomes = run_pytest("--tb=line", *tests, plugins=(Tester(),))
def abbreviate(test, outcome="", message=""):
    if outcome == "passed":
        return str({sets!r}.index(used.get(test, ())))
    return "=" if "equal to every other one" in message else "F"
sys.exit("".join(abbreviate(test, *outcomes.get(test, ())) for test in tests))
"""
CAPABILITY_SETS = [(), *((name,) for name in CAPABILITIES), CAPABILITIES, None]
"""A session reports a pass as the index of its capabilities. None stands for any that need a second run."""


class Exercise(NamedTuple):
    name: str
    module: str
    reference: str
    tests: dict[str, str]


def read_exercise(directory: Path) -> Exercise:
    if (example := directory / ".meta" / "example.py").exists():
        config = json.loads((directory / ".meta" / "config.json").read_bytes())
        solution = directory / config["files"]["solution"][0]
        tests = [path for path in directory.glob("*.py") if path != solution]
    else:
        solution = example = min(directory.glob("submissions/accepted/*.py"))
        tests = list(directory.glob("unit_tests/*.py"))
    files = {path.name: path.read_text(encoding="utf-8") for path in tests}
    files["conftest.py"] = files.get("conftest.py", "") + SEEDING
    return Exercise(directory.name, solution.stem, example.read_text(encoding="utf-8"), files)


def make_mutants(exercise: Exercise) -> Iterator[str]:
    """Yield the mutants in a random but fixed order, in which each kind of mutation gets its turn."""
    nodes, by_kind = list(ast_nodes(get_ast(exercise.reference))), dict[str, list[Any]]()
    for name in sorted(plugins.operator_names()):
        if not (operator_class := plugins.get_operator(name)).arguments():
            count = sum(len(list(operator_class().mutation_positions(node))) for node in nodes)
            kind = by_kind.setdefault(name.partition("_")[0], [])
            kind += [(operator_class, occurrence) for occurrence in range(count)]
    generator = random.Random(exercise.name)
    ranked = [
        (turn, generator.random(), mutation)
        for kind in by_kind.values()
        for turn, mutation in enumerate(generator.sample(kind, len(kind)))
    ]
    for _, _, (operator_class, occurrence) in sorted(ranked):
        if mutant := mutate_code(exercise.reference, operator_class(), occurrence):
            yield mutant


def run_plain(exercise: Exercise, program: str, max_seconds: int) -> tuple[Any, float]:
    """Run pytest in a child process. Return ``describe_tests``, or None at a limit, and the CPU seconds."""
    with tempfile.TemporaryDirectory() as directory:
        for name, text in {**exercise.tests, f"{exercise.module}.py": program}.items():
            Path(directory, name).write_text(text, encoding="utf-8")
        result = Path(directory, "result.json")
        if not (child := os.fork()):
            try:
                os.chdir(directory)
                for fd in (1, 2):
                    os.dup2(os.open(os.devnull, os.O_WRONLY), fd)
                os.environ |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "--tb=line"}
                sys.modules["accord_analysis"] = accord_analysis
                resource.setrlimit(resource.RLIMIT_CPU, (max_seconds, max_seconds))
                resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
                listing = accord_pytest.describe_tests(list(exercise.tests), [exercise.module])
                result.write_text(json.dumps(listing))
            finally:
                os._exit(0)
        usage = os.wait4(child, 0)[2]
        has_ended = result.exists() and "MemoryError" not in result.read_text()
        return json.loads(
            result.read_text()
        ) if has_ended else None, usage.ru_utime + usage.ru_stime


class Judge:
    """Runs an exercise's tests on the server."""

    def __init__(self, client: Client, environment: str, exercise: Exercise, listing: Any) -> None:
        self._client, self._environment, self._exercise = client, environment, exercise
        self.capabilities: dict[str, tuple[str, ...]] = {}
        """The reference's, by test."""
        driver = Path(accord_pytest.__file__).read_text(encoding="utf-8")
        files = {**exercise.tests, "accord_pytest.py": driver, HELPERS_PATH: listing["helpers"]}
        self._tester = {
            "protocol": "python",
            "modules": [exercise.module],
            "entry_points": listing["entry_points"],
            "source": {"files": {**files, "main.py": driver}},
        }

    def run(self, program: str, tests: Sequence[str], *, is_isolated: bool) -> dict[str, str]:
        """Return the abbreviated outcome of each test, or else what went wrong."""
        if not tests:
            return {}
        outcomes = self._run_session(program, tests, is_live=False, is_isolated=is_isolated)
        if is_isolated and any(map(str.isdigit, outcomes.values())):
            live = self._run_session(program, tests, is_live=True, is_isolated=True)
            outcomes |= {
                t: live[t] for t in tests if outcomes[t].isdigit() and not live[t].isdigit()
            }
        return {
            test: self._confirm(program, test, CAPABILITY_SETS[int(code)])
            if code.isdigit()
            else code
            for test, code in outcomes.items()
        }

    def _run_session(
        self, program: str, tests: Sequence[str], *, is_live: bool, is_isolated: bool
    ) -> dict[str, str]:
        """A session always fails. Without a reference, a live run follows if copies have answered."""
        source = SESSION.format(tests=json.dumps(tests), sets=CAPABILITY_SETS, is_live=is_live)
        case: dict[str, Any] = {"test": source, "capabilities": None if is_live else CAPABILITIES}
        task = self._run_case(
            program, case if is_isolated else {**case, "unisolated": "The benchmark says so."}
        )
        message = task.feedback.message if task.feedback else f"{task.status}: {task.reason}"
        is_valid = len(message) == len(tests) and re.fullmatch(r"[\dF=]+", message)
        return dict(zip(tests, message, strict=True)) if is_valid else dict.fromkeys(tests, message)

    def _confirm(self, program: str, test: str, used: tuple[str, ...] | None) -> str:
        allowed = self.capabilities.get(test, CAPABILITIES)
        if used is None or not {*used} <= {*allowed}:
            task = self._run_case(program, {"checker_args": [test], "capabilities": allowed})
            if task.verdict != "ok" or not task.test_isolation:
                return NOT_PASSED
            used = tuple(task.test_isolation["capabilities"])
        self.capabilities.setdefault(test, used)  # the reference runs first
        return PASSED

    def _run_case(self, program: str, case: dict[str, Any]) -> Task:
        return self._client.run(
            program,
            language="python",
            environment=self._environment,
            limits={"cpu": 120, "wall": 120, "memory": 2 * MAX_MEMORY_BYTES},
            interactor={**self._tester, "limits": {"cpu": 120, "wall": 120}},
            cases=[case],
        )


def compare(
    url: str, environment: str, mutants: int, directory: Path
) -> tuple[Counter[str], list[str]]:
    """Return an exercise's counts, and a line for each test that is not isolated or gets another outcome."""
    exercise = read_exercise(directory)
    listing, seconds = run_plain(exercise, exercise.reference, 120)
    obstacles = {
        name: obstacle for name, outcome, _, obstacle in listing["tests"] if outcome == "passed"
    }
    with Client(url) as client:
        judge = Judge(client, environment, exercise, listing)
        isolated = [test for test, obstacle in obstacles.items() if not obstacle]
        outcomes = judge.run(exercise.reference, isolated, is_isolated=True)
        for test in [test for test in isolated if outcomes[test] != PASSED]:
            outcomes |= judge.run(exercise.reference, [test], is_isolated=True)  # as push runs it
        isolated = [test for test in isolated if outcomes[test] == PASSED]
        others = [test for test in obstacles if test not in isolated]
        outcomes |= judge.run(exercise.reference, others, is_isolated=False)
        counts = Counter(exercises=1, tests=len(obstacles), isolated=len(isolated))
        counts.update(name for test in isolated for name in judge.capabilities[test])
        is_correct = all(outcome != "failed" for _, outcome, _, _ in listing["tests"])
        counts["references"] = is_correct and {*outcomes.values()} == {PASSED}
        lines = [f"not isolated: {t}: {obstacles[t] or 'the reference fails'}" for t in others]
        for mutant in make_mutants(exercise):
            if counts["mutants"] == mutants:
                break
            if (plain := run_plain(exercise, mutant, int(2 * seconds) + 2)[0]) is None:
                counts["endless"] += 1
                continue
            passed = {name for name, outcome, _, _ in plain["tests"] if outcome == "passed"}
            outcomes = judge.run(mutant, isolated, is_isolated=True)
            outcomes |= judge.run(mutant, others, is_isolated=False)
            if ALWAYS_EQUAL in outcomes.values():
                counts["always_equal"] += 1
                continue
            wrong = [t for t, outcome in outcomes.items() if outcome != ".F"[t not in passed]]
            counts.update(mutants=1, outcomes=len(outcomes), disagreements=len(wrong))
            counts["failing"] += len(outcomes.keys() - passed)
            change = [
                line.strip() for line in mutant.splitlines() if line not in exercise.reference
            ]
            lines += [f"DISAGREES: {t} gives {outcomes[t]} with {change}" for t in wrong[:3]]
    return counts, lines


def measure(url: str, directory: Path, mutants: int) -> Counter[str]:
    """Compare all exercises on a running server, printing what stands out. Return the totals."""
    with Client(url) as client:
        environment = provide_pytest(client)
    totals: Counter[str] = Counter()
    exercises = sorted(path for path in directory.iterdir() if path.is_dir())
    for plugin in default_plugins:  # so that each child process need not import them
        importlib.import_module(f"_pytest.{plugin}")
    with ProcessPoolExecutor(2) as pool:
        for counts, lines in pool.map(partial(compare, url, environment, mutants), exercises):
            totals.update(counts)
            print(*lines, sep="\n", end="\n" * bool(lines), flush=True)
    return totals


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with start_server() as url:
        totals = measure(
            url, Path(sys.argv[1]), int(sys.argv[2]) if sys.argv[2:] else DEFAULT_MUTANTS
        )
    print(
        "{references} of {exercises} references pass. {isolated} of {tests} tests are isolated, "
        "{changes} of them with the capability changes and {objects} with objects.\n"
        "{mutants} mutants ({endless} more never end, {always_equal} equal everything): {outcomes} outcomes, "
        "of which {failing} are failures under plain pytest. {disagreements} disagreements.".format_map(
            totals
        )
    )
    sys.exit(totals["disagreements"] > 0 or totals["references"] < totals["exercises"])


if __name__ == "__main__":
    main()
