"""Executors are untrusted: a result that is inconsistent or fails its digests is rejected."""

from __future__ import annotations

import hashlib
from pathlib import Path

import msgspec
import pytest

from accord.core.grading.cases import score_of
from accord.core.lifecycle.status import Status, result_of
from accord.core.model.errors import Invalid
from accord.core.model.ids import Digest
from accord.core.model.limits import DEFAULT_MAX_LIMITS
from accord.core.model.result import (
    CaseResult,
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    encode_cases,
    inline_content,
)
from accord.core.model.serialization import encode
from accord.core.model.spec import Case, Redundancy
from accord.judicator.scheduler.tasks import MAX_DOCUMENT_BYTES, MAX_RESULT_METADATA_BYTES
from accord.ports.store import Chunk
from accord.stores.mongodb.tasks import MAX_TASK_BYTES as LIMIT
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_step, make_task_request

CORRECT_OUTPUT = b"you owe me 1\n"
FORGED_OUTPUT = b"you owe me 1000\n"
BLOB = b"x" * 200_000


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


def with_output(stdout: Content) -> Result:
    result = make_result()
    assert result.execute
    return msgspec.structs.replace(
        result, execute=msgspec.structs.replace(result.execute, stdout=stdout)
    )


def digest(data: bytes) -> Digest:
    return Digest(hashlib.sha256(data).hexdigest())


@pytest.mark.parametrize("true", [CORRECT_OUTPUT, BLOB], ids=["short", "long"])
@pytest.mark.parametrize("liar_is_first", [True, False])
def test_forged_bytes_under_an_agreed_digest_are_rejected(
    world: JudicatorHarness, true: bytes, liar_is_first: bool
) -> None:
    honest = [world.machine("good1"), world.machine("good2")]
    liar = world.machine("liar")
    (task,) = world.judicator.add(
        [make_task_request(redundancy=Redundancy(min_quorum=2, target_replicas=2))]
    )

    order = [liar, honest[0]] if liar_is_first else [honest[0], liar]
    for machine in order:
        (sent,) = machine.take()
        reported = FORGED_OUTPUT.ljust(len(true), b"E") if machine is liar else true
        bytes_ = Content(digest=digest(true), size=len(true), inline=reported)
        machine.finish(sent, end=with_output(bytes_))
        world.work()
    assert world.status(task) is not Status.SUCCESS

    world.pass_time(60, *honest)  # it is tried again after a while
    (sent,) = honest[1].take()
    honest[1].finish(sent, end=with_output(inline_content(true)))
    world.work()

    view = world.judicator.get(task.id)
    assert view.status is Status.SUCCESS
    for replica in view.task.replicas:
        if replica.result and replica.result.execute:
            stdout = replica.result.execute.stdout
            stored = stdout.inline or b"".join(world.blobs.read(stdout.digest))
            assert stored == true


@pytest.mark.parametrize(
    "result",
    [
        with_output(Content(digest=digest(b"nobody sent it"), size=14)),
        with_output(Content(digest=digest(CORRECT_OUTPUT), size=3, inline=CORRECT_OUTPUT)),
        make_result(output_files={"../../.bashrc": inline_content(b"")}),
        make_result(output_files={"/etc/passwd": inline_content(b"")}),
        make_result(dropped_output_files=("x" * 60_000,) * 60),
        Result(verdict=Verdict.OK),
        make_result(execute=StepResult(exit_code=1)),
    ],
    ids=[
        "a blob that is not there",
        "another size",
        "a path upwards",
        "an absolute path",
        "endless",
        "no run",
        "no success",
    ],
)
def test_impossible_result_is_an_executor_failure(world: JudicatorHarness, result: Result) -> None:
    machine = world.machine()
    task = world.add()
    (sent,) = machine.take()
    machine.finish(sent, end=result)
    (replica, *_) = world.judicator.get(task.id).task.replicas
    assert replica.result is None
    assert "report is invalid" in replica.message


def test_unrequested_output_files_are_dropped(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add(outputs=("out/*",))
    (sent,) = machine.take()
    files = {
        "out/a": inline_content(b"1"),
        "setup.exe": inline_content(b"2"),
        "out/a/b": inline_content(b"3"),
    }
    machine.finish(
        sent, end=make_result(output_files={name: files[name] for name in ("out/a", "setup.exe")})
    )
    (replica,) = world.judicator.get(task.id).task.replicas
    assert replica.result
    assert list(replica.result.output_files) == ["out/a"]
    other = world.add(outputs=("**",))
    (sent,) = machine.take()
    machine.finish(sent, end=make_result(output_files=files))
    assert "is nested under a file" in world.judicator.get(other.id).task.replicas[0].message


def test_unbounded_live_output_is_capped(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    machine.take()
    data = b"x" * (8 << 20)
    for stream in ("stdout", "invented"):
        for offset in range(0, 2 * DEFAULT_MAX_LIMITS.output, len(data)):
            chunk = Chunk(task=task.id, number=0, stream=stream, offset=offset, data=data)
            assert machine.report(output=(chunk,)).output_stored
    (stored_bytes,) = world.store.output_sizes(task.id, 0).values()
    assert stored_bytes <= DEFAULT_MAX_LIMITS.output + len(data)


def test_results_are_rejected_once_the_task_document_is_full(world: JudicatorHarness) -> None:
    machine = world.machine()
    many = Redundancy(
        min_quorum=9,
        target_replicas=9,
        max_success_replicas=100,
        max_total_replicas=100,
        distinct="none",
    )
    (task,) = world.judicator.add([make_task_request(redundancy=many)])
    for number in range(9):
        world.pass_time(60, machine)
        for sent in machine.poll(vacant=1).assign:
            names = tuple(f"{number} {'x' * 60_000}" for _ in range(30))
            machine.finish(sent, end=make_result(dropped_output_files=names))
    stored = world.judicator.get(task.id).task
    assert any("are too large" in replica.message for replica in stored.replicas)
    assert len(encode(stored)) < MAX_DOCUMENT_BYTES + MAX_RESULT_METADATA_BYTES + 100_000 < LIMIT


def test_long_failure_message_is_truncated(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    (sent,) = machine.take()
    failure = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="x" * 1_000_000)
    machine.finish(sent, end=failure)
    (replica, *_) = world.judicator.get(task.id).task.replicas
    assert len(replica.message) < 3000


def test_a_program_that_does_not_compile_makes_no_points(world: JudicatorHarness) -> None:
    liar, honest = world.machine("liar"), world.machine("good")
    task = world.add(
        compile=make_step(),
        cases=(Case(points=50.0), Case(points=50.0)),
        redundancy=Redundancy(min_quorum=2, target_replicas=2),
    )
    end = Result(verdict=Verdict.COMPILE_ERROR, compile=StepResult(exit_code=1))
    lie = msgspec.structs.replace(
        end, encoded_cases=encode_cases([CaseResult(verdict=Verdict.OK)] * 2)
    )
    (one,), (other,) = liar.take(), honest.take()
    liar.finish(one, end=lie)
    honest.finish(other, end=end)
    view = world.judicator.get(task.id)
    assert view.status.done
    assert score_of(task.spec, result_of(view.task)) == (0, 100)


def test_credit_is_for_no_more_time_than_has_passed(world: JudicatorHarness) -> None:
    machine = world.machine(cores=4)
    task = world.add()
    (sent,) = machine.take()
    world.clock.advance(0.5)
    long = StepResult(exit_code=0, wall_time=1e9, cpu_time=1e9)
    machine.finish(sent, end=make_result(compile=long, execute=long))
    assert world.judicator.get(task.id).task.replicas[0].credit == 2.0


def test_executor_with_too_many_slots_is_rejected(world: JudicatorHarness) -> None:
    with pytest.raises(Invalid, match="at most 1000 slots"):
        world.machine(slots=2**31 - 1)


def count_assignable(machine: FakeExecutor) -> int:
    """The number of replicas an executor holds after polling greedily."""
    for _ in range(12):
        machine.poll(vacant=2**31 - 1, memory=2**62)
    return len(machine.held)


def test_nobody_gets_the_whole_queue(world: JudicatorHarness) -> None:
    for _ in range(20):
        world.judicator.add([make_task_request() for _ in range(100)])
    assert count_assignable(world.machine("small", slots=2, memory=2**62)) == 2 * 66
    assert count_assignable(world.machine("new", slots=1000, memory=2**62)) == 256
    world.seed_reliability("worked", credit=1.0)
    assert count_assignable(world.machine("worked", slots=1000, memory=2**62)) > 256


def hand_back(machine: FakeExecutor, times: int) -> int:
    """Poll ``times`` times and hand every assignment back. Return how many there were."""
    count = 0
    for _ in range(times):
        assignments = machine.poll(vacant=1).assign
        machine.finish(*assignments, started=False)
        count += len(assignments)
    return count


def test_task_handed_back_repeatedly_goes_to_another_executor(world: JudicatorHarness) -> None:
    bad, good = world.machine("bad"), world.machine("good")
    task = world.add()
    assert hand_back(bad, 100) == 3
    world.pass_time(2, bad, good)
    assert hand_back(bad, 1) == 0
    (sent,) = good.take()
    assert sent.task.id == task.id


def test_sole_executor_that_hands_back_gets_the_task_with_backoff(world: JudicatorHarness) -> None:
    bad = world.machine("bad")
    world.add()
    times = 0
    for _ in range(60):
        times += hand_back(bad, 10)
        world.pass_time(1, bad)
    assert times < 10
