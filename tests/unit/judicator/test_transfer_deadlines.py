"""A transfer that advances is not late, and one that does not advance earns no time."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from accord.core.cluster.node_identity import Peer
from accord.core.lifecycle.status import Status
from accord.core.model.ids import UserName
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome
from accord.core.model.result import Content
from accord.core.model.spec import Redundancy
from accord.core.model.task import Task
from accord.judicator.authorization import Authorizer
from accord.judicator.records.transfer_meter import TransferMeter
from accord.judicator.service import JudicatorService
from accord.ports.reports import TransferWait
from accord.ports.store import Store
from accord.ports.stub import JudicatorStub
from tests.support.judicator_group import JudicatorGroup
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_step, make_task_request

MIN_RATE = 1000
DEADLINE_SECONDS = 65
STEP_SECONDS = 2
STEP_BYTES = STEP_SECONDS * MIN_RATE
MAX_DELAY_SECONDS = 200
LIMITS = replace(DEFAULT_EXECUTE_LIMITS, wall=5.0)


def connect_executor(judicator: JudicatorService, store: Store) -> JudicatorStub:
    authorizer = Authorizer(
        judicator.served.channel, store, tuple, on_chunk=judicator.transfers.record_chunk
    )
    return JudicatorStub.for_channel(authorizer.channel_for(Peer(role="executor", name="e1")))


class SlowExecutor:
    """An executor with two tasks. It says that the first waits for a transfer."""

    def __init__(self, directory: Path, delay_bound: float | None = None) -> None:
        self.world = world = JudicatorHarness(directory)
        world.policy = Policy(min_transfer_rate=MIN_RATE, max_transfer_delay=MAX_DELAY_SECONDS)
        world.judicator.stop()
        world.new_judicator()
        self.link = connect_executor(world.judicator, world.store)
        self.digest, size = world.blobs.put([bytes(1 << 20)], UserName("alice"))
        step = make_step(stdin=Content(digest=self.digest, size=size), limits=LIMITS)
        redundancy = Redundancy(delay_bound=delay_bound)
        self.waiting = world.add(execute=step, redundancy=redundancy)
        self.hung = world.add(execute=make_step(limits=LIMITS))
        self.machine = world.machine()
        self.machine.take(2)
        self.seconds = 0

    def transfer(self, step: Callable[[int], object], seconds: int) -> None:
        """Call ``step`` with its number, and report, until the task is late or ``seconds`` have passed."""
        while self.seconds < seconds and not self.is_late(self.waiting):
            step(self.seconds // STEP_SECONDS)
            self.world.clock.advance(STEP_SECONDS)
            self.seconds += STEP_SECONDS
            self.world.work()
            wait = TransferWait(task=self.waiting.id, number=0, seconds=self.seconds)
            self.machine.report(transfer_waits=(wait,))

    def download(self, number: int, size: int = STEP_BYTES) -> None:
        self.link.read_blob(self.digest, number * size, size)

    def upload(self, number: int) -> None:
        self.link.write_blob("output", number * STEP_BYTES, bytes(STEP_BYTES))

    def is_late(self, task: Task) -> bool:
        return self.world.judicator.get(task.id).task.replicas[0].outcome is Outcome.NO_REPLY


@pytest.mark.parametrize("direction", ["download", "upload"])
def test_a_transfer_at_the_minimum_rate_is_not_late(tmp_path: Path, direction: str) -> None:
    executor = SlowExecutor(tmp_path)
    executor.transfer(getattr(executor, direction), 2 * DEADLINE_SECONDS)
    assert not executor.is_late(executor.waiting)
    assert "Transfers have taken" in str(executor.world.judicator.explain(executor.waiting.id))
    assert executor.is_late(executor.hung), "only a run that waits for the link gets more time"


@pytest.mark.parametrize(
    ("step", "late_after"),
    [
        pytest.param(lambda e, n: None, DEADLINE_SECONDS, id="claims without transferring"),
        pytest.param(lambda e, n: e.download(0), DEADLINE_SECONDS + 4, id="rereads"),
        pytest.param(lambda e, n: e.upload(0), DEADLINE_SECONDS + 4, id="rewrites"),
        pytest.param(lambda e, n: e.download(n, STEP_BYTES // 4), 87, id="trickles"),
        pytest.param(lambda e, n: n or e.download(0, 1 << 20), 80, id="stalls after a burst"),
        pytest.param(SlowExecutor.upload, DEADLINE_SECONDS + MAX_DELAY_SECONDS, id="never ends"),
    ],
)
def test_an_executor_cannot_hold_a_task_forever(
    tmp_path: Path, step: Callable[[SlowExecutor, int], object], late_after: int
) -> None:
    executor = SlowExecutor(tmp_path)
    executor.transfer(lambda number: step(executor, number), 2 * late_after)
    assert executor.seconds == pytest.approx(late_after, abs=2 * STEP_SECONDS)


def test_a_tasks_own_deadline_holds_but_does_not_count_against_the_executor(tmp_path: Path) -> None:
    executor = SlowExecutor(tmp_path, delay_bound=30.0)
    executor.transfer(executor.download, 40)
    assert executor.is_late(executor.waiting)
    assert not any(record.failures for record in executor.world.executor().reputations)


def test_a_transfer_that_a_follower_serves_extends_the_deadline(tmp_path: Path) -> None:
    group = JudicatorGroup(tmp_path)
    (tmp_path / "b").mkdir()  # its directory for uploads
    leader, follower = group.a.judicator, group.b.judicator
    (task,) = leader.add([make_task_request(execute=make_step(limits=LIMITS))])
    machine = group.machine(group.a)
    machine.take()
    follower.transfers = TransferMeter(follower.record_transfers)  # waits for the leader's answer
    link = connect_executor(follower, group.store)
    chunk = bytes(STEP_SECONDS * Policy().min_transfer_rate)
    for number in range(DEADLINE_SECONDS):
        link.write_blob("output", number * len(chunk), chunk)
        follower.transfers.run(0.0)
        group.pass_time(STEP_SECONDS)
        wait = TransferWait(task=task.id, number=0, seconds=number * STEP_SECONDS)
        machine.report(transfer_waits=(wait,))
    assert leader.get(task.id).status is Status.RUNNING
