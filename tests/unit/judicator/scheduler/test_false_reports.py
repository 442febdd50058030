"""An executor may report anything; what is not as its digests say is nobody's result."""

from __future__ import annotations

import hashlib
from pathlib import Path

import msgspec
import pytest

from accord.core.grading.cases import score_of
from accord.core.lifecycle.status import Status, result_of
from accord.core.model.errors import Invalid
from accord.core.model.ids import Digest
from accord.core.model.limits import CAPS
from accord.core.model.result import (
    CaseResult,
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    content,
)
from accord.core.model.serialization import encode
from accord.core.model.spec import Case, Redundancy
from accord.judicator.state.task_updater import HEAVIEST, RESULT
from accord.ports.store import Chunk
from accord.stores.mongodb.tasks import HEAVIEST as LIMIT
from tests.support.judicator_parts import Machine, a_new, a_result, a_step
from tests.support.judicator_world import World

TRUE = b"you owe me 1\n"
LIE = b"you owe me 1000\n"
BLOB = b"x" * 200_000


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


def with_output(found: Content) -> Result:
    result = a_result()
    assert result.execute
    return msgspec.structs.replace(
        result, execute=msgspec.structs.replace(result.execute, stdout=found)
    )


def digest(data: bytes) -> Digest:
    return Digest(hashlib.sha256(data).hexdigest())


@pytest.mark.parametrize("true", [TRUE, BLOB], ids=["short", "long"])
@pytest.mark.parametrize("liar_is_first", [True, False])
def test_other_bytes_under_the_digest_on_which_others_agree_are_not_taken(
    world: World, true: bytes, liar_is_first: bool
) -> None:
    honest = [world.machine("good1"), world.machine("good2")]
    liar = world.machine("liar")
    (task,) = world.judicator.add([a_new(redundancy=Redundancy(min_quorum=2, target_replicas=2))])
    order = [liar, honest[0]] if liar_is_first else [honest[0], liar]
    for machine in order:
        (sent,) = machine.take()
        told = LIE.ljust(len(true), b"E") if machine is liar else true
        bytes_ = Content(digest=digest(true), size=len(true), inline=told)
        machine.finish(sent, end=with_output(bytes_))
        world.work()
    assert world.status(task) is not Status.SUCCESS
    world.pass_time(60, *honest)  # it is tried again after a while
    (sent,) = honest[1].take()
    honest[1].finish(sent, end=with_output(content(true)))
    world.work()
    view = world.judicator.get(task.id)
    assert view.status is Status.SUCCESS
    for replica in view.task.replicas:
        if replica.result and replica.result.execute:
            found = replica.result.execute.stdout
            stored = found.inline or b"".join(world.blobs.read(found.digest))
            assert stored == true


@pytest.mark.parametrize(
    "result",
    [
        with_output(Content(digest=digest(b"nobody sent it"), size=14)),
        with_output(Content(digest=digest(TRUE), size=3, inline=TRUE)),
        a_result(kept={"../../.bashrc": content(b"")}),
        a_result(kept={"/etc/passwd": content(b"")}),
        a_result(kept_dropped=("x" * 60_000,) * 40),
        Result(verdict=Verdict.OK),
        a_result(execute=StepResult(exit_code=1)),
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
def test_what_cannot_be_is_a_failure_of_the_executor(world: World, result: Result) -> None:
    machine = world.machine()
    task = world.add()
    (sent,) = machine.take()
    machine.finish(sent, end=result)
    (replica, *_) = world.judicator.get(task.id).task.replicas
    assert replica.result is None
    assert "not true" in replica.message


def test_files_that_the_task_did_not_ask_for_are_not_its_own(world: World) -> None:
    machine = world.machine()
    task = world.add(outputs=("out/*",))
    (sent,) = machine.take()
    kept = {"out/a": content(b"1"), "setup.exe": content(b"2"), "out/a/b": content(b"3")}
    machine.finish(sent, end=a_result(kept={name: kept[name] for name in ("out/a", "setup.exe")}))
    (replica,) = world.judicator.get(task.id).task.replicas
    assert replica.result
    assert list(replica.result.kept) == ["out/a"]
    other = world.add(outputs=("**",))
    (sent,) = machine.take()
    machine.finish(sent, end=a_result(kept=kept))
    assert "lies in a file" in world.judicator.get(other.id).task.replicas[0].message


def test_live_output_without_an_end_is_not_kept(world: World) -> None:
    machine = world.machine()
    task = world.add()
    machine.take()
    piece = b"x" * (8 << 20)
    for stream in ("stdout", "invented"):
        for offset in range(0, 2 * CAPS.output, len(piece)):
            chunk = Chunk(task=task.id, number=0, stream=stream, offset=offset, data=piece)
            assert machine.report(poll=False, output=(chunk,)).output_stored
    (kept,) = world.store.output_sizes(task.id, 0).values()
    assert kept <= CAPS.output + len(piece)


def test_a_task_has_room_for_some_results_and_then_refuses_further_ones(world: World) -> None:
    machine = world.machine()
    many = Redundancy(
        min_quorum=9,
        target_replicas=9,
        max_success_replicas=100,
        max_total_replicas=100,
        distinct="none",
    )
    (task,) = world.judicator.add([a_new(redundancy=many)])
    for number in range(9):
        world.pass_time(60, machine)
        for sent in machine.poll(vacant=1).assign:
            names = tuple(f"{number} {'x' * 60_000}" for _ in range(30))
            machine.finish(sent, end=a_result(kept_dropped=names))
    found = world.judicator.get(task.id).task
    assert any("are too large" in replica.message for replica in found.replicas)
    assert len(encode(found)) < HEAVIEST + RESULT + 100_000 < LIMIT


def test_a_failure_that_has_much_to_say_is_cut(world: World) -> None:
    machine = world.machine()
    task = world.add()
    (sent,) = machine.take()
    failure = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="x" * 1_000_000)
    machine.finish(sent, end=failure)
    (replica, *_) = world.judicator.get(task.id).task.replicas
    assert len(replica.message) < 3000


def test_a_program_that_does_not_compile_makes_no_points(world: World) -> None:
    liar, honest = world.machine("liar"), world.machine("good")
    task = world.add(
        compile=a_step(),
        cases=(Case(points=50.0), Case(points=50.0)),
        redundancy=Redundancy(min_quorum=2, target_replicas=2),
    )
    end = Result(verdict=Verdict.COMPILE_ERROR, compile=StepResult(exit_code=1))
    lie = msgspec.structs.replace(end, cases=(CaseResult(verdict=Verdict.OK),) * 2)
    (one,), (other,) = liar.take(), honest.take()
    liar.finish(one, end=lie)
    honest.finish(other, end=end)
    view = world.judicator.get(task.id)
    assert view.status.done
    assert score_of(task.spec, result_of(view.task)) == (0, 100)


def test_credit_is_for_no_more_time_than_has_passed(world: World) -> None:
    machine = world.machine(cores=4)
    task = world.add()
    (sent,) = machine.take()
    world.clock.advance(0.5)
    long = StepResult(exit_code=0, wall_time=1e9, cpu_time=1e9)
    machine.finish(sent, end=a_result(compile=long, execute=long))
    assert world.judicator.get(task.id).task.replicas[0].credit == 2.0


def test_an_executor_of_more_slots_than_can_be_is_refused(world: World) -> None:
    with pytest.raises(Invalid, match="at most 1000 slots"):
        world.machine(slots=2**31 - 1)


def held_by(machine: Machine) -> int:
    """How many runs it is given, however often it asks for whatever there is."""
    for _ in range(12):
        machine.poll(vacant=2**31 - 1, memory=2**62)
    return len(machine.held)


def test_nobody_gets_the_whole_queue(world: World) -> None:
    for _ in range(20):
        world.judicator.add([a_new() for _ in range(100)])
    assert held_by(world.machine("small", slots=2, memory=2**62)) == 2 * 66
    assert held_by(world.machine("new", slots=1000, memory=2**62)) == 256
    world.know("worked", credit=1.0)
    assert held_by(world.machine("worked", slots=1000, memory=2**62)) > 256


def hand_back(machine: Machine, times: int) -> int:
    """Ask for work so often, and hand back what there is; how much that was."""
    count = 0
    for _ in range(times):
        given = machine.poll(vacant=1).assign
        machine.finish(*given, started=False)
        count += len(given)
    return count


def test_who_hands_a_task_back_time_and_again_leaves_it_to_others(world: World) -> None:
    bad, good = world.machine("bad"), world.machine("good")
    task = world.add()
    assert hand_back(bad, 100) == 3
    world.pass_time(2, bad, good)
    assert hand_back(bad, 1) == 0
    (sent,) = good.take()
    assert sent.task.id == task.id


def test_where_there_are_no_others_it_gets_it_ever_more_seldom(world: World) -> None:
    bad = world.machine("bad")
    world.add()
    times = 0
    for _ in range(60):
        times += hand_back(bad, 10)
        world.pass_time(1, bad)
    assert times < 10
