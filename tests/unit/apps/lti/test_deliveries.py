"""What a delivery remembers of those before it."""

from __future__ import annotations

from msgspec.structs import replace

from accord.apps.lti.connections import Delivery, Readback
from accord.apps.lti.messages import LmsResult
from accord.apps.lti.passback import plan_deliveries, renew_deliveries
from accord.apps.lti.readback import describe_column
from accord.apps.problems.public import Grade
from accord.core.model.ids import UserName

FIRST = Grade(points=60, max_points=100, submitted=100.0)
SECOND = Grade(points=90, max_points=100, submitted=200.0)
SENT = Delivery(grade=FIRST, comment="See me.", timestamp=0, is_sent=True)


def test_only_what_was_sent_counts_as_known_to_the_lms():
    unsent = plan_deliveries({"s": SECOND}, {"s": "Better."}, 10, {"s": SENT})
    last = plan_deliveries({"s": SECOND}, {"s": "Good."}, 20, unsent)["s"]
    assert (last.earlier_comment, last.earlier_submitted) == ("See me.", 100)


def test_clearing_a_grade_and_synchronizing_forgets_nothing():
    cleared = replace(plan_deliveries({"s": None}, {}, 10, {"s": SENT})["s"], is_sent=True)
    renewed = renew_deliveries(20, (), {"s": cleared})
    last = plan_deliveries({"s": FIRST}, {"s": "See me."}, 30, renewed)["s"]
    assert (last.earlier_comment, last.earlier_submitted) == ("See me.", 100)


def test_grade_is_in_doubt_while_the_lms_keeps_a_late_submission():
    result = LmsResult(user_id="s", result_score=60, result_maximum=100)
    readback = Readback(time=1, results=(result,), late_after=150)
    for is_refused in (False, True):
        delivery = replace(SENT, earlier_submitted=200.0, is_submission_refused=is_refused)
        status = describe_column("hw", 100, {"s": UserName("sam")}, {"s": delivery}, readback)
        assert (status.confirmed, status.late) == (not is_refused, is_refused)
