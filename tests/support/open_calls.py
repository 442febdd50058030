"""Observe the reports and reads that wait in a scheduler loop. They have no thread on the clock."""

from __future__ import annotations

import math
import threading
from concurrent.futures import Future
from typing import Any

import pytest

from accord.judicator.loop.runner import SchedulerLoop
from accord.judicator.scheduler.messages import FollowTask, HandleReport, Message, WaitForTask
from tests.support.clock import WAITER_TIMEOUT_SECONDS, FakeClock
from tests.support.judicator_helpers import UNKNOWN_TASK_ID


class OpenCalls:
    """Watches the messages to every loop in this process, until the test ends."""

    def __init__(self, clock: FakeClock, monkeypatch: pytest.MonkeyPatch) -> None:
        self._clock = clock
        self._changed = threading.Condition()
        self._waits: list[tuple[float, Future[Any]]] = []
        self._loop: SchedulerLoop | None = None
        post = SchedulerLoop.post

        def post_and_record(
            loop: SchedulerLoop, message: Message[Any], **options: bool
        ) -> Future[Any]:
            reply = post(loop, message, **options)
            if isinstance(message, (HandleReport, WaitForTask)):
                seconds = (
                    message.seconds if isinstance(message, WaitForTask) else message.report.wait
                )
                with self._changed:
                    self._loop = loop
                    self._waits.append((seconds, reply))
                    self._changed.notify_all()
            return reply

        monkeypatch.setattr(SchedulerLoop, "post", post_and_record)

    def wait_for(self, seconds: float, count: int = 1) -> None:
        """Block until the loop holds ``count`` unanswered calls that asked to wait for ``seconds``."""

        def are_open() -> bool:
            unanswered = (wait for wait, reply in self._waits if not reply.done())
            return sum(math.isclose(wait, seconds, abs_tol=1e-6) for wait in unanswered) >= count

        with self._changed:
            assert self._changed.wait_for(are_open, WAITER_TIMEOUT_SECONDS), "no such call came"
        self._take_turn()
        assert are_open(), "the call was answered at once"

    def advance(self, seconds: float) -> None:
        """Advance the clock, and let the loop answer the calls whose wait is over."""
        self._clock.advance(seconds)
        self._take_turn()

    def _take_turn(self) -> None:
        """Send a message without effect. Its reply shows that the earlier ones have had their turn."""
        assert self._loop is not None
        self._loop.call(FollowTask(UNKNOWN_TASK_ID))
