"""One user's slow assimilators and archives delay no other user."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from accord.core.model.errors import Unavailable
from accord.core.model.ids import UserName
from accord.core.model.spec import Assimilation
from accord.judicator.daemons.user_workers import UserWorkers
from accord.ports.assimilator import TaskCompletion
from accord.system.clock import SystemClock
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_task_request
from tests.support.suites.batch_suite import make_sweep

ANN, BOB = UserName("ann"), UserName("bob")
TIMEOUT_SECONDS = 20.0


class SlowForBob:
    """An assimilator that takes a second for each of Bob's tasks."""

    def __init__(self, world: JudicatorHarness) -> None:
        self.users: list[UserName] = []
        self._clock = world.clock

    def check(self, options: Mapping[str, str]) -> None:
        """Accept any options."""

    def assimilate(self, completion: TaskCompletion) -> None:
        self.users.append(completion.task.user)
        self._clock.advance(1.0 if completion.task.user == BOB else 0.0)


def test_users_take_turns_if_they_share_a_thread(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path)
    handler = world.handlers["slow"] = SlowForBob(world)
    world.new_judicator()
    for user in [BOB] * 5 + [UserName("zed")]:
        world.add(user=user, assimilate=Assimilation(handler="slow"))
    machine = world.machine(slots=6)
    machine.finish(*machine.take(6))
    world.work()
    assert handler.users == [BOB, "zed", BOB, BOB, BOB, BOB]


@contextmanager
def running(workers: UserWorkers) -> Iterator[threading.Event]:
    """Start the threads. Yields an event that is set before they are stopped."""
    release = threading.Event()
    workers.start()
    try:
        yield release
    finally:
        release.set()
        workers.stop()


def test_a_user_whose_work_hangs_has_only_one_thread() -> None:
    workers = UserWorkers(2, SystemClock(), lambda: True)
    served = threading.Event()

    def serve() -> int:
        served.set()
        return 0

    with running(workers) as release:
        for _ in range(3):
            workers.submit("job", BOB, release.wait)
        workers.submit("job", ANN, serve)
        assert served.wait(TIMEOUT_SECONDS)


def test_an_archive_that_hangs_delays_no_other_users_reduce_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = JudicatorHarness(tmp_path)
    for user in (BOB, ANN):
        request = make_task_request(user=user)
        world.judicator.create_batch(make_sweep(1, user=user, template=request, reduce=request))
    machine = world.machine(slots=2)
    world.work()
    machine.finish(*machine.take(2))
    archived = threading.Event()
    put = world.blobs.put

    def put_slowly(
        release: threading.Event, chunks: Iterable[bytes], user: UserName, *rest: Any
    ) -> Any:
        if user == BOB:
            release.wait()
        archived.set()
        return put(chunks, user, *rest)

    _, archive_workers = world.judicator.leader.workers
    with running(archive_workers) as release:
        monkeypatch.setattr(world.blobs, "put", partial(put_slowly, release))
        world.judicator.leader.completion_jobs.step()
        assert archived.wait(TIMEOUT_SECONDS)


def test_an_error_is_reported_once_and_the_user_can_have_work_again() -> None:
    workers = UserWorkers(1, SystemClock(), lambda: True)

    def fail() -> int:
        raise Unavailable

    workers.submit("job", ANN, fail)
    workers.run_waiting()
    with pytest.raises(Unavailable):
        workers.raise_error("job")
    workers.raise_error("job")
    workers.submit("job", ANN, [0, 3].pop)
    assert workers.run_waiting() == 3


def test_a_judicator_that_no_longer_leads_drops_its_work() -> None:
    workers = UserWorkers(1, SystemClock(), lambda: False)
    workers.submit("job", ANN, [0, 3].pop)
    assert workers.run_waiting() == 0
