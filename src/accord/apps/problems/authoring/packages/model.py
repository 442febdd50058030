"""The data types that the readers of problem packages return.

They hold only plain data and paths, so a reader in a sandbox can return them as JSON.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

VERDICT_CODES = ("AC", "WA", "TLE", "RTE")

Interval = tuple[float | None, float | None]
"""The lowest and the highest value, both included. None is no bound."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Expectation:
    """One requirement on the results of an example submission. Verdicts are from ``VERDICT_CODES``."""

    label: str
    """The requirement in words, such as "wrong answer"."""
    scope: Sequence[str] | None = None
    """The names of the test cases that the requirement concerns. None for all."""
    groups: Sequence[str] = ()
    """The groups that ``score`` concerns. If empty, it concerns the total."""
    permitted: Sequence[str] = VERDICT_CODES
    """Every test case must have one of these verdicts."""
    required: Sequence[str] = VERDICT_CODES
    """At least one test case must have one of these verdicts."""
    overall: Sequence[str] = VERDICT_CODES
    """The submission as a whole must have one of these verdicts."""
    score: Interval = (None, None)
    full_score: bool | None = None
    """Whether the submission should get the full score. A deviation is only a warning."""
    message: str = ""
    """Text that must occur in the output validator's message for at least one test case."""
    time_bound: str = ""
    """``lower`` if the submission must finish well within the time limit, ``upper`` if it must
    exceed the limit by a margin.
    """


@dataclasses.dataclass(frozen=True, kw_only=True)
class ExampleSubmission:
    """A submission included in a package to validate its test cases."""

    name: str
    """The submission's name, such as ``accepted/fast.py``."""
    path: Path
    """The submission's source file or directory."""
    language: str | None = None
    """The submission's language, under Accord's name, if Accord has one. None if the file names
    decide; empty if it is unknown.
    """
    entrypoint: str = ""
    """The file with which a directory's program starts, if the package names it."""
    expectations: Sequence[Expectation] = ()


@dataclasses.dataclass(frozen=True, kw_only=True)
class ExampleOutput:
    """An output that the problem's checker must accept or reject."""

    case: Mapping[str, Any]
    """The test case, as in the API."""
    output: Path
    is_valid: bool = True


@dataclasses.dataclass(frozen=True, kw_only=True)
class InputValidator:
    """A program that exits with 42 if an input has the form that the statement promises."""

    name: str
    program: Mapping[str, Any]
    """The validator as a program in the API's format. Empty if Accord cannot run it."""
    valid: Sequence[Mapping[str, Any]]
    """Test cases that the validator must accept, each with ``name``, ``stdin``, ``args`` and ``files``."""
    invalid: Sequence[Mapping[str, Any]]
    """Test cases that at least one of the package's validators must reject, with the same fields as
    the valid ones.
    """


_MAX_TIMING_NOISE_RATIO = 1.5


@dataclasses.dataclass(frozen=True, kw_only=True)
class Timing:
    """How the time limit relates to the times of the example submissions."""

    multiplier: float = 5.0
    """The time limit as a multiple of the slowest submission that must be fast enough."""
    safety_margin: float = 2.0
    """The multiple of the time limit that submissions which must be too slow should exceed."""
    resolution: float = 1.0
    """A derived time limit is a multiple of this many seconds."""
    strict_multiplier: bool = False
    """True if it is an error when the stated time limit is less than ``multiplier`` requires."""
    strict_margin: bool = False
    """True if it is an error, not a warning, when a slow submission ends within the margin."""
    active_limit: float = 0.0
    """The time limit in seconds of the version that a push replaces, or 0."""

    def time_limit(self, slowest: float) -> float:
        """Derive the time limit from the time of the slowest submission, both in seconds.

        The active limit stays if another measurement of the same programs could have given it. A new
        limit would outdate every submission.

        >>> [Timing(active_limit=5.0).time_limit(slowest) for slowest in (0.5, 0.7, 1.1, 1.6)]
        [3.0, 5.0, 5.0, 8.0]
        """
        lowest = max(slowest, self._scale(slowest / _MAX_TIMING_NOISE_RATIO))
        highest = self._scale(slowest * _MAX_TIMING_NOISE_RATIO)
        return self.active_limit if lowest <= self.active_limit <= highest else self._scale(slowest)

    def _scale(self, slowest: float) -> float:
        steps = math.ceil(round(slowest * self.multiplier / self.resolution, 9))
        return round(max(1, steps) * self.resolution, 9)


@dataclasses.dataclass(frozen=True, kw_only=True)
class UnitTests:
    """How to run the teacher's unit tests, whose files the problem adds to each submission."""

    framework: str
    """The test framework: ``pytest``, ``junit``, or empty for ``command``."""
    command: str
    report: str
    """The JUnit XML files that ``command`` writes, as a shell pattern."""
    visible: Sequence[str]
    """Patterns for the names of the tests that are visible to students."""
    points: Mapping[str, float]
    modules: Sequence[str]
    """The submission's top-level modules, for pytest."""
    reference: str
    """The name of the example submission that decides which tests there are."""
    isolate: bool | None = None
    """For pytest: True if all tests must run in another sandbox than the submission, False if none
    may.

    With None, each test runs in another sandbox if it works there.
    """


@dataclasses.dataclass(frozen=True, kw_only=True)
class Autograder:
    """A Gradescope autograder."""

    archive: Path
    """A tar archive of the files that belong in ``/autograder/source``."""
    base_image: str = ""
    """The environment or image on which ``setup.sh`` runs. Empty for the default."""
    points: float | None = None
    """The full score. If None, it is the solution's score."""
    solution: Path | None = None
    """A correct submission: a file, a directory or a zip archive."""
    network: bool = False
    """True if ``run_autograder`` may reach the allowed hosts."""
    allow_single_user: bool = False
    """True if it may run on an executor without a range of uids."""
    network_commands: Sequence[str] = ()
    """The commands in ``run_autograder`` that usually need the network."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class ProblemPackage:
    """A problem loaded from a directory or an archive."""

    problem: Mapping[str, Any]
    """The problem as the API accepts it, except that content may be given as a ``Path``.

    If ``limits.cpu`` is missing, it is derived from the times of the example submissions.
    """
    programs: Sequence[ExampleSubmission] = ()
    outputs: Sequence[ExampleOutput] = ()
    input_validators: Sequence[InputValidator] = ()
    notes: Sequence[str] = ()
    """Warnings about ignored parts of the package."""
    timing: Timing = Timing()
    score_ranges: Mapping[str, Interval] = dataclasses.field(default_factory=dict)
    """The range of scores that each group may give, by group name."""
    judge_all_cases: bool = False
    """True if the expectations concern even the test cases that follow a failure."""
    unit_tests: UnitTests | None = None
    """If given, ``problem`` has no test cases yet."""
    autograder: Autograder | None = None
    """If given, the autograder grades submissions, and ``problem`` has no test cases."""
    exposed_tests: str = ""
    """A sentence that says which tests must run in the submission's sandbox, if its files show that."""
    accepts_unisolated: bool = False
    """Whether the teacher accepts tests that a submission can read and fake."""
    uses_pytest: bool = False
