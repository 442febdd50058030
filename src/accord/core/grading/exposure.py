"""Which runs must not overlap on a machine, because one could pass a hidden test case to the other.

Sandboxes share a kernel, so two running programs can always signal each other, for example through futexes
in a shared library. Only keeping them apart in time closes all such channels.
"""

from __future__ import annotations

import msgspec

from accord.core.grading.redaction import SHOW_DIFFERENCES
from accord.core.model.ids import UserName
from accord.core.model.task import Task
from accord.core.model.user import AUDIT_USER, LOCAL_USER


class Exposure(msgspec.Struct, frozen=True, kw_only=True):
    """What a running program knows, and whether its user sees its output."""

    user: UserName
    is_visible: bool = True
    problem: str = ""
    """The problem whose hidden test cases it runs; empty if it runs none."""
    is_confidential: bool = False
    """True if its user may not read those test cases."""
    exam_owner: UserName | None = None
    """The problem's author, if the test cases must be kept from all other users too."""


def has_confidential_cases(task: Task) -> bool:
    """Return whether the task has hidden test cases that its user may not read."""
    pack = task.spec.case_pack
    return (
        pack is not None
        and bool(pack.problem)
        and pack.samples < pack.case_count
        and task.user not in (pack.owner, pack.reader)
    )


def starts_confidential(task: Task) -> bool:
    """Return whether a task runs confidential test cases and nothing before them: no compiler, no sample."""
    pack = task.spec.case_pack
    return has_confidential_cases(task) and not (task.spec.compile or (pack and pack.samples))


def exposure_of(task: Task, *, confidential: bool) -> Exposure:
    """Return a task's exposure while it runs its confidential test cases, or else before them."""
    pack = task.spec.case_pack
    if pack is None or not (confidential or task.user == pack.reader):
        return Exposure(user=task.user)
    if not confidential:
        return Exposure(user=task.user, problem=pack.problem)
    # An audit runs the program of some other user, who may be listening.
    is_exam = pack.exam or task.user == AUDIT_USER
    return Exposure(
        user=task.user,
        is_visible=pack.show == SHOW_DIFFERENCES,
        problem=pack.problem,
        is_confidential=True,
        exam_owner=pack.owner if is_exam else None,
    )


def are_conflicting(first: Exposure, second: Exposure) -> bool:
    """Return whether two programs must not run at the same time."""
    return _can_leak(first, second) or _can_leak(second, first)


def _can_leak(sender: Exposure, receiver: Exposure) -> bool:
    if not (sender.is_confidential and receiver.is_visible) or sender.problem == receiver.problem:
        return False
    if sender.exam_owner is None:
        return receiver.user == sender.user
    return receiver.user not in (sender.exam_owner, LOCAL_USER, AUDIT_USER)
