"""What is decided about a problem before any reply runs, and the cache of that on disk."""

from __future__ import annotations

import contextlib
import enum
import sys

import msgspec

from accord.core.model.result import TestIsolation
from accord.grader.tasks.problem import Problem
from accord.system import user_cache

_CACHE_KIND = "decision"
_CACHE_FORMAT = 2


class Flaw(enum.StrEnum):
    """Why a problem's verdicts deserve less trust."""

    CANNOT_RUN = "cannot_run"
    SOLUTION_FAILS = "solution_fails"
    SOME_SOLUTIONS_FAIL = "some_solutions_fail"
    EMPTY_PASSES = "empty_passes"
    WRONG_PASSES = "wrong_passes"
    CONSTANT_PASSES = "constant_passes"
    NOT_ISOLATED = "not_isolated"
    NO_SOLUTION = "no_solution"
    MISSING_TESTS = "missing_tests"
    ANY_CASE = "any_case"
    SEVERAL_ANSWERS = "several_answers"
    TOLERANCE = "tolerance"
    INTERACTIVE = "interactive"


DECLARED_FLAWS = (Flaw.INTERACTIVE, Flaw.MISSING_TESTS)
"""The flaws that a row's own fields can show. The grader accepts them if the user names them."""


def find_declared_flaws(problem: Problem) -> dict[Flaw, str]:
    """Return those of ``DECLARED_FLAWS`` that a problem has, each with its evidence."""
    evidence = {Flaw.INTERACTIVE: problem.interaction, Flaw.MISSING_TESTS: problem.missing_tests}
    return {flaw: reason for flaw, reason in evidence.items() if reason}


class Decision(msgspec.Struct, frozen=True, omit_defaults=True):
    """How the programs for a problem are tested, and whether the problem is broken."""

    isolation: TestIsolation = TestIsolation(isolated=True)
    flaw: Flaw | None = None
    reason: str = ""
    """The evidence for the flaw."""
    results: dict[str, list[str]] = {}
    """Those of its ``Recording``, if its solution computes the expected results."""
    solution_seconds: float | None = None
    """With ``time_factor``, a bound on the solution's time for one test, if replies have its language."""
    is_lasting: bool = True
    """False if it rests on a timeout or on the server's settings, so that the next process decides again."""


class DecisionCache:
    """The decisions for one ``context``, whose ``repr`` covers the toolchain, its packages and the limits.

    Each decision is a file, so the processes of a training job share them without locks. Without a usable
    cache directory, as on Windows, nothing is remembered.
    """

    def __init__(self, context: object) -> None:
        self._context = (_CACHE_FORMAT, context)

    def get(self, digest: str) -> Decision | None:
        """Return the decision for the problem with this digest, if there is one."""
        key = (self._context, digest)
        if sys.platform != "win32" and (data := user_cache.read(_CACHE_KIND, key, _shard(digest))):
            with contextlib.suppress(msgspec.DecodeError):  # the problem is then checked again
                return msgspec.json.decode(data, type=Decision)
        return None

    def save(self, digest: str, decision: Decision) -> None:
        if decision.is_lasting and sys.platform != "win32":
            data = msgspec.json.encode(decision)
            user_cache.write(_CACHE_KIND, (self._context, digest), data, _shard(digest))


def _shard(digest: str) -> str:
    """Return one of 256 sections of the cache, each of which keeps its newest 256 entries."""
    return f"problems/{digest[:2]}"
