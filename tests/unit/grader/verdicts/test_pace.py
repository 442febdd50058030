"""Shared requests wait long only while that leaves no slot idle."""

from __future__ import annotations

import pytest

from accord.grader.verdicts.pace import Pace


@pytest.mark.parametrize(
    ("latency", "queued_count", "receive_delay", "send_delay"),
    [
        (0, 0, 0, 0),
        (0.1, 0, 0.01, 0.002),
        (0.4, 16, 0.2, 0.1),
        (60, 0, 0.25, 0.05),
        (60, 30, 0.25, 1),
    ],
)
def test_delays_grow_with_the_queue_up_to_a_bound(latency, queued_count, receive_delay, send_delay):
    pace = Pace()
    pace.note_result(latency)
    pace.note_send(100, queued_count=queued_count, awaited_count=32)

    assert pace.receive_delay == pytest.approx(receive_delay)
    assert pace.compute_send_delay(100) == pytest.approx(send_delay)
    assert pace.compute_send_delay(102) <= 0.05
