"""Remembers between evaluations what each problem's own solution has decided."""

from __future__ import annotations

import contextlib
import hashlib
import sys

import msgspec

from accord.core.model.result import TestIsolation
from accord.system import user_cache

_CACHE_KIND = "isolation"
_MAX_DECISIONS = 50_000


class Decision(msgspec.Struct, frozen=True, omit_defaults=True):
    """How the samples of a problem are tested."""

    isolation: TestIsolation
    results: dict[str, list[str]] = {}
    """For an EvalPlus problem with a slow canonical solution, its encoded results for each test case."""


class DecisionCache:
    """The decisions for one ``context``, whose ``repr`` covers the toolchain, its packages and the limits.

    Without a usable cache directory, as on Windows, nothing is remembered.
    """

    def __init__(self, context: object) -> None:
        self._context = context
        self._decisions: dict[str, Decision] = {}
        if sys.platform != "win32" and (data := user_cache.read(_CACHE_KIND, context)):
            with contextlib.suppress(msgspec.DecodeError):  # the references then run again
                self._decisions = msgspec.json.decode(data, type=dict[str, Decision])

    def get(self, problem: object) -> Decision | None:
        """Return the decision for a problem with exactly these fields, if there is one."""
        return self._decisions.get(_digest(problem))

    def save(self, decisions: list[tuple[object, Decision]]) -> None:
        """Add decisions, each with its problem."""
        self._decisions |= {_digest(problem): decision for problem, decision in decisions}
        if decisions and sys.platform != "win32":
            newest = dict(list(self._decisions.items())[-_MAX_DECISIONS:])
            user_cache.write(_CACHE_KIND, self._context, msgspec.json.encode(newest))


def _digest(problem: object) -> str:
    return hashlib.sha256(repr(problem).encode()).hexdigest()
