"""Does isolation change the outcome of a test? Compares Accord with plain pytest, on mutated solutions.

Usage: ``python -m benchmarks.isolation DIRECTORY [MUTANTS]``

DIRECTORY holds exercises, either as Accord's packages with ``unit_tests``, or as ``exercises/practice`` of
github.com/exercism/python does. MUTANTS is the number per exercise, which cosmic-ray makes. A mutant that
never ends under plain pytest is replaced by the next one.

The runtime and the rules of judging are Accord's. But both sides are forks of this process, which has
imported pytest already, and **there is no sandbox**: run it only on code that you trust. The reference runs
each test alone, as in ``accord problem push``. For a mutant, the tests of one mode first run in one session,
and each runs alone only if that session does not end with the outcomes of plain pytest.
"""

from __future__ import annotations

import contextlib
import gc
import io
import json
import os
import random
import resource
import signal
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from msgspec.structs import replace

from accord.apps.problems.authoring.unit_tests.programs import accord_pytest
from accord.core.grading import function_tests
from accord.core.grading.checker_protocols import CheckerOutput, InteractionResult
from accord.core.model.result import Result, StepResult, Verdict, inline_content
from accord.core.model.spec import Case, Source, Spec
from accord.sandbox.guest.runtime.accord_isolation import program as program_side
from accord.sandbox.guest.runtime.accord_isolation import tester as tester_side

DEFAULT_MUTANTS = 8
MAX_MEMORY_BYTES = 1 << 30
MAX_SECONDS = 60
DRIVER = Path(accord_pytest.__file__).read_text(encoding="utf-8")
SESSION = """\
from accord.apps.problems.authoring.unit_tests.programs.accord_pytest import run_pytest
expected = {expected!r}
outcomes = run_pytest(*expected)
assert {{test: outcomes.get(test, [""])[0] == "passed" for test in expected}} == expected
"""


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


def warm_up_pytest() -> None:
    """Import all that pytest needs, so that the forks do not."""
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    os.environ["PYTEST_ADDOPTS"] = "--tb=line --assert=plain"
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        Path("test_warm_up.py").write_text("import unittest\ndef test(): assert False")
        with contextlib.redirect_stdout(io.StringIO()):
            accord_pytest.run_pytest()
    gc.freeze()


@contextlib.contextmanager
def fork(
    files: Mapping[str, str],
    run: Callable[[], object],
    fds: Mapping[int, int],
    args: Sequence[str] = (),
    max_seconds: float = MAX_SECONDS,
) -> Iterator[None]:
    """Run a function in a child process among these files, and wait for it at the end of the block.

    ``fds`` has its standard streams, which this process then closes.
    """
    with tempfile.TemporaryDirectory() as directory:
        for name, text in files.items():
            Path(directory, name).write_text(text, encoding="utf-8")
        if not (child := os.fork()):
            try:
                os.chdir(directory)
                for target in range(3):
                    os.dup2(fds.get(target) or os.open(os.devnull, os.O_RDWR), target)
                os.closerange(3, 100)
                signal.setitimer(signal.ITIMER_PROF, max_seconds)
                signal.alarm(3 * MAX_SECONDS)
                resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
                random.seed(0)  # or else two runs of a program that rolls dice disagree by chance
                sys.argv = ["", *args]
                run()
            finally:
                os._exit(0)
        for fd in fds.values():
            os.close(fd)
        yield
        os.waitpid(child, 0)


def read_pipe(fd: int) -> bytes:
    with os.fdopen(fd, "rb") as file:
        return file.read()


def run_plain(exercise: Exercise, program: str, run: Callable[[], Any], max_seconds: float) -> Any:
    """Return the result of a function that runs plain pytest, or None if it reaches a limit."""
    files = {**exercise.tests, f"{exercise.module}.py": program}
    reader, writer = os.pipe()

    def report() -> None:
        os.write(2, b"\0" + json.dumps(run()).encode())

    with fork(files, report, {2: writer}, max_seconds=max_seconds):
        _, marker, output = read_pipe(reader).rpartition(b"\0")
    return json.loads(output) if marker and b"MemoryError" not in output else None


class Judge:
    """Judges programs for one exercise. Creating it runs the reference, which decides each test's mode."""

    def __init__(self, exercise: Exercise) -> None:
        self._exercise = exercise
        start = sum(os.times()[:4])
        describe = partial(accord_pytest.describe_tests, [exercise.module])
        listing = run_plain(exercise, exercise.reference, describe, MAX_SECONDS)
        self._max_seconds = 2 * (sum(os.times()[:4]) - start) + 1
        self._helpers = {function_tests.HELPERS_PATH: listing["helpers"]}
        self._tester = replace(
            function_tests.DEFAULT_TESTER,
            modules=(exercise.module,),
            reference=True,
            source=Source(files=dict.fromkeys(exercise.tests, inline_content(b""))),
        )
        self.cases: dict[str, Case] = {}
        names: set[str] = set()
        for test in (name for name, outcome, _ in listing["tests"] if outcome != "skipped"):
            needs = self._judge(exercise.reference, Case(), DRIVER, test).test_isolation
            assert needs is not None
            names.update(needs.entry_points)
            self.cases[test] = Case(
                unisolated=needs.reason, interface=needs.used_interface, write_back=needs.write_back
            )
        self._tester = replace(self._tester, reference=False, entry_points=tuple(sorted(names)))

    def compare(self, program: str) -> dict[str, tuple[str, str]] | None:
        """Return each test's outcomes under plain pytest and under Accord, or None if pytest never ends."""
        plain = self._run_pytest(program, list(self.cases))
        if plain is None:
            return None
        outcomes = {test: (outcome, outcome) for test, outcome in plain.items()}
        sessions = defaultdict(list)
        for test, case in self.cases.items():
            sessions[bool(case.unisolated), case.write_back].append(test)
        for tests in sessions.values():
            interface = {name for test in tests for name in self.cases[test].interface or ()}
            case = replace(self.cases[tests[0]], interface=tuple(interface))
            session = SESSION.format(expected={test: plain[test] == "passed" for test in tests})
            if self._judge(program, case, session).verdict is not Verdict.OK:
                outcomes |= {test: self._compare_alone(program, test, plain) for test in tests}
        return outcomes

    def _compare_alone(self, program: str, test: str, plain: dict[str, str]) -> tuple[str, str]:
        feedback = self._judge(program, self.cases[test], DRIVER, test).feedback
        if feedback and function_tests.is_unsupported(feedback):
            return plain[test], f"unsupported: {feedback.message}"
        outcome = "failed" if feedback else "passed"
        if outcome != plain[test]:  # the other tests of the session may have affected it
            plain = self._run_pytest(program, [test]) or plain
        return plain[test], outcome

    def _run_pytest(self, program: str, tests: Sequence[str]) -> dict[str, str] | None:
        run = partial(accord_pytest.run_pytest, *tests)
        outcomes = run_plain(self._exercise, program, run, self._max_seconds)
        if outcomes is None:
            return None
        passed = {test for test, (outcome, _) in outcomes.items() if outcome == "passed"}
        return {test: "passed" if test in passed else "failed" for test in tests}

    def _judge(self, program: str, case: Case, driver: str, *args: str) -> Result:
        tester = replace(self._tester, execute=replace(self._tester.execute, args=args))
        spec = Spec(execute=tester.execute, interactor=tester)
        run = partial(self._run, spec, {"main.py": program}, driver)
        return function_tests.judge_test_case(run, tester, case)[0]

    def _run(
        self, spec: Spec, program: dict[str, str], driver: str, mode: function_tests.TestMode
    ) -> function_tests.Outcome:
        """Do what an executor does, with forks instead of sandboxes."""
        reader, writer = os.pipe()
        step = StepResult(exit_code=0)
        if mode.mode == "plain":
            files = {**self._exercise.tests, **program, function_tests.TEST_PATH: driver}
            args = function_tests.unisolated_step(spec, "", mode).args
            with fork(files, tester_side.main, {1: writer}, args):
                check = function_tests.grade_unisolated_test(read_pipe(reader), step, Verdict.OK)
            return Result(verdict=check.verdict, feedback=check.feedback), check
        requests, replies = os.pipe(), os.pipe()
        files = {**self._exercise.tests, **self._helpers, "main.py": driver}
        args = function_tests.tester_spec(spec, "", mode).execute.args
        with (
            fork(files, tester_side.main, {0: replies[0], 1: requests[1], 2: writer}, args),
            fork(program, program_side.main, {0: requests[0], 1: replies[1]}),
        ):
            report = read_pipe(reader)
        if not report:
            step = StepResult(limit="cpu")
        output = CheckerOutput(verdict=Verdict.OK, step=step, stdout=b"", stderr=report)
        check = function_tests.grade_function_test(
            InteractionResult(
                step=step,
                verdict=Verdict.OK,
                program_exited_first=False,
                unread_bytes=0,
                interactor_output=output,
            )
        )
        return Result(verdict=check.verdict, feedback=check.feedback), check


def measure(exercise: Exercise, judge: Judge, mutants: int) -> Counter[str]:
    """Return an exercise's counts, and print what stands out."""
    reasons = Counter(case.unisolated for case in judge.cases.values())
    counts = Counter(exercises=1, tests=len(judge.cases), isolated=reasons.pop("", 0))
    for reason, count in reasons.items():
        print(f"{exercise.name}: {count} not isolated: {reason}", flush=True)
    if set((judge.compare(exercise.reference) or {}).values()) == {("passed", "passed")}:
        counts["references"] = 1
    for mutant in make_mutants(exercise):
        if counts["mutants"] == mutants:
            break
        if (outcomes := judge.compare(mutant)) is None:
            counts["endless"] += 1
            continue
        counts.update(mutants=1, outcomes=len(outcomes))
        for test, (plain, own) in outcomes.items():
            counts[plain] += 1
            if own.startswith("unsupported"):
                counts["unsupported"] += 1
            elif own != plain:
                counts["disagreements"] += 1
                change = set(mutant.splitlines()) - set(exercise.reference.splitlines())
                print(f"DISAGREES: {test} {own} with {change}", flush=True)
    return counts


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    mutants = int(sys.argv[2]) if sys.argv[2:] else DEFAULT_MUTANTS
    warm_up_pytest()
    totals: Counter[str] = Counter()
    for directory in sorted(filter(Path.is_dir, Path(sys.argv[1]).iterdir())):
        exercise = read_exercise(directory)
        totals.update(measure(exercise, Judge(exercise), mutants))
    print(
        "{references} of {exercises} references pass. {isolated} of {tests} tests are isolated.\n"
        "{mutants} mutants ({endless} more never end): {outcomes} outcomes, of which {failed} are failures "
        "under plain pytest. {unsupported} unsupported, {disagreements} disagreements.".format_map(
            totals
        )
    )
    sys.exit(totals["disagreements"] > 0 or totals["references"] < totals["exercises"])


if __name__ == "__main__":
    main()
