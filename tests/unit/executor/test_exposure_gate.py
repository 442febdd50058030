"""Hidden test cases and visible runs never overlap, and others do not wait for them."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from msgspec.structs import replace

from accord.clock import SystemClock
from accord.core.grading.exposure import Exposure, are_conflicting, exposure_of, starts_confidential
from accord.core.model.ids import UserName
from accord.core.model.result import EMPTY_CONTENT
from accord.core.model.spec import CasePackRef
from accord.core.model.user import AUDIT_USER
from accord.executor import exposure_gate
from accord.executor.exposure_gate import ExposureGate, GatePass
from tests.support.builders import make_task
from tests.support.waiting import poll_until


def visible(user: str) -> Exposure:
    return exposure_of(make_task(user=user), confidential=False)


def hidden(user: str, **changes: object) -> Exposure:
    """Return the exposure of a submission, without samples, to a problem of tina's."""
    pack = CasePackRef(
        pack=EMPTY_CONTENT, case_count=1, points=1, problem="sum", owner=UserName("tina")
    )
    task = make_task(user=user)
    task = replace(task, spec=replace(task.spec, compile=None, case_pack=replace(pack, **changes)))
    return exposure_of(task, confidential=starts_confidential(task))


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (hidden("sam"), visible("sam"), True),
        (hidden("sam"), visible("bob"), False),
        (hidden("sam"), hidden("sam"), False),
        (hidden("sam"), hidden("sam", problem="other", show="differences"), True),
        (hidden("sam", exam=True), visible("bob"), True),
        (hidden("sam", exam=True), hidden("bob", exam=True), False),
        (hidden(AUDIT_USER), visible("bob"), True),
    ],
)
def test_which_runs_conflict(first: Exposure, second: Exposure, expected: bool) -> None:
    assert are_conflicting(first, second) is are_conflicting(second, first) is expected


def test_users_who_may_read_the_tests_never_wait() -> None:
    for teacher in (hidden("tina", exam=True), hidden("theo", exam=True, reader="theo")):
        for other in (visible(teacher.user), visible("sam"), hidden("sam", exam=True)):
            assert not are_conflicting(teacher, other)


def test_waiting_hidden_case_is_not_overtaken() -> None:
    gate, stop = ExposureGate(SystemClock()), threading.Event()
    running, waiting, late = GatePass(), GatePass(), GatePass()
    assert gate.enter(running, visible("sam"), stop)
    with ThreadPoolExecutor(2) as pool:
        admissions = []
        for holder, exposure in ((waiting, hidden("sam")), (late, visible("sam"))):
            admissions.append(pool.submit(gate.enter, holder, exposure, stop))
            poll_until(lambda: len(gate._waiting) == len(admissions))
        assert gate.enter(GatePass(), visible("bob"), stop)
        gate.leave(running)
        assert admissions[0].result()
        assert late.exposure is None
        gate.leave(waiting)
        assert admissions[1].result()


def test_wait_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exposure_gate, "MAX_WAIT_SECONDS", 0)
    gate, stop = ExposureGate(SystemClock()), threading.Event()
    assert gate.enter(GatePass(), visible("sam"), stop)
    assert not gate.enter(GatePass(), hidden("sam"), stop)
    assert gate.enter(GatePass(), visible("sam"), stop)
