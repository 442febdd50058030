"""The head that all pages of a problem or an assignment share: its title, deadline and tabs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from accord.apps.problems.assignments.services import assignment_out
from accord.apps.problems.catalog.services import (
    caller_grades,
    caller_teaches,
    get_version,
    problem_out,
)
from accord.apps.problems.model.target import Target
from accord.gateway.http.auth import current_services

_ASSIGNMENT_TABS = ("submissions", "scores", "extensions", "rules", "statement")
_PROBLEM_TABS = ("statement", "submissions", "assignments")


def list_tabs(target: Target) -> Sequence[str]:
    """Return the tabs that the caller gets, the default first. Students get only the statement."""
    if not caller_grades(target):
        return ()
    return _ASSIGNMENT_TABS if target.course else _PROBLEM_TABS


def describe_head(target: Target, tab: str) -> dict[str, Any]:
    """Return the variables of ``problem_head.html``: the title, the deadline and the tabs."""
    now = current_services().clock.now()
    return {
        "target": target,
        "problem": problem_out(target, get_version(target)),
        "assignment": assignment_out(target),
        "tabs": list_tabs(target),
        "tab": tab,
        "teaches": caller_grades(target),
        "can_edit": caller_teaches(target),
        "is_late": now >= target.own_deadline.due,
        "closed": now >= target.own_deadline.cutoff,
    }
