"""Detects that a remote function call read an environment variable that only the caller has.

No variable is sent unless ``env=`` names it, because any of them may be a secret.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from accord.futures.worker import wire

_TOOL_PREFIXES = ("ACCORD_", "PYTEST_", "PYDEVD_")
_TOOL_NAMES = frozenset(
    {
        *("CLICOLOR", "CLICOLOR_FORCE", "FORCE_COLOR", "GIT_PAGER", "MPLBACKEND", "PAGER", "TERM"),
        *("KMP_DUPLICATE_LIB_OK", "KMP_INIT_AT_FORK", "LC_CTYPE"),
    }
)
"""Jupyter, scikit-learn and Python itself set these for the caller's own terminal and machine."""


def _read_inherited_variables() -> dict[str, str]:
    """Return the variables that this process was started with. Only Linux tells them."""
    try:
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
    except OSError:
        return dict(os.environ)
    return {name: value for name, _, value in (entry.partition("=") for entry in entries)}


_INHERITED = _read_inherited_variables()


@dataclass(frozen=True)
class UnsentVariables:
    """The caller's variables that a call does not get."""

    hashes: Mapping[str, int]
    """The hash of each value, by name."""
    set_by_script: frozenset[str]

    def explain_reads(self, record: wire.CallRecord, *, is_untrusted: bool) -> str:
        """Return which of them a call has read, and what to do. Empty if it has read none.

        An untrusted call learns no name that it did not know, and cannot test a guess of a value.
        """
        if (reads := record.get("variables")) is None:
            return ""
        assigned = reads["assigned"]

        # The user's own code is affected by every variable, unless it gives it the same value anyway.
        names = {
            name
            for name in self.hashes.keys() & reads["missed"]
            if is_untrusted or assigned.get(name) != self.hashes[name]
        }
        # Libraries read many that describe the machine, and set their own in both processes.
        by_script = self.set_by_script.difference(assigned)
        if names := names | by_script.intersection(reads["read"]):
            return _advise("The call read", names)

        if not by_script or not (reads["has_listed"] or record.get("uses_programs")):
            return ""
        action = "listed all variables" if reads["has_listed"] else "started a program"
        if is_untrusted:
            return (
                f"The call {action}, but lacks some that your script has set. Pass them with env=."
            )
        return _advise(f"The call {action}, and so may have read", by_script)


def _advise(start: str, names: Collection[str]) -> str:
    first = min(names)
    return (
        f"{start} {', '.join(sorted(names))} from the environment, but Accord sends no variable unasked. "
        f"Pass Executor(env={{{first!r}: os.environ[{first!r}]}}), or {{'secret': ...}} as the value of a "
        "secret. If calls must not get it, pass an empty value."
    )


def find_unsent_variables(env: Mapping[str, object]) -> UnsentVariables:
    """Return this process's current variables, except those that an executor's ``env`` names."""
    return _describe(tuple(os.environ.items()), frozenset(env))


@functools.lru_cache(maxsize=1)  # so that the calls share one object
def _describe(variables: tuple[tuple[str, str], ...], sent: frozenset[str]) -> UnsentVariables:
    unsent = {
        name: value
        for name, value in variables
        if not (name in sent or name in _TOOL_NAMES or name.startswith(_TOOL_PREFIXES))
    }
    return UnsentVariables(
        {name: wire.hash_variable(value) for name, value in unsent.items()},
        frozenset(name for name, value in unsent.items() if _INHERITED.get(name) != value),
    )
