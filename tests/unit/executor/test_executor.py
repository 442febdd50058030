"""The executor against a real judicator: lost responses, restarts, outages, cancellations and shutdown."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import NameTaken, SandboxError
from accord.core.model.ids import TaskId
from accord.core.model.replica import Outcome, Phase, ReplicaState
from accord.core.model.result import ErrorClass, Verdict, inline_content
from accord.core.model.spec import Source
from accord.core.scheduling.executor import MAX_PREFETCH_PER_SLOT, ExecutorState, Isolation
from accord.executor.spool import Spool
from accord.ports.reports import Report, ReportResponse
from accord.ports.sandbox import Command
from tests.support.builders import make_compile_step, make_spec, make_step
from tests.support.job_table import locked_state
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandboxProvider
from tests.support.store_writes import commit
from tests.support.virtual_cluster import TIMEOUT_SECONDS, VirtualCluster, once
from tests.support.waiting import poll_until

HELLO = ScriptedProgram(stdout=b"hello\n")


@pytest.fixture
def cluster(tmp_path) -> Iterator[VirtualCluster]:
    instance = VirtualCluster(tmp_path)
    yield instance
    instance.close()


def runs_of(provider: ScriptedSandboxProvider, program: str) -> int:
    return sum(argv[0] == program for argv in provider.runs)


def make_program(*command: str, **changes: Any) -> dict[str, Any]:
    return {"spec": make_spec(execute=make_step(command=command), **changes)}


def blocking_act() -> tuple[ScriptedProgram, threading.Event]:
    """A program that runs until the event is set."""
    release = threading.Event()
    return ScriptedProgram(stdout=b"done\n", until=release), release


# -- the plain path ----------------------------------------------------------------------


def test_a_task_is_run_and_its_result_read_back(cluster):
    cluster.executor({"/bin/echo": HELLO})
    task = cluster.done(cluster.add())
    assert status_of(task) is Status.SUCCESS
    assert task.replicas[0].result is not None
    assert task.replicas[0].result.execute.stdout.inline == b"hello\n"


def test_stored_result_is_removed_from_the_spool(cluster):
    link = cluster.line()
    cluster.executor({"/bin/echo": HELLO}, link=link)
    task_id = cluster.add()
    cluster.done(task_id)
    link.wait_for(lambda: any((task_id, 0) in orders.acknowledged for _, orders in link.exchanges))
    cluster.close()
    assert list((cluster.root / "e1" / "spool").iterdir()) == []


def test_work_that_comes_while_all_slots_are_busy_starts_when_one_comes_free(cluster):
    act, release = blocking_act()
    link = cluster.line()
    _, provider = cluster.executor(
        {"slow": act, "/bin/echo": HELLO}, link=link, poll=TIMEOUT_SECONDS
    )
    first = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    link.wait_for(lambda: link.sent[-1].vacant == 0)
    second = cluster.add()
    release.set()
    cluster.done(first)
    cluster.done(second)  # would take half a minute if the held report were not superseded


def test_two_slots_run_two_at_once(cluster):
    act, release = blocking_act()
    _, provider = cluster.executor({"slow": act}, slots=2)
    ids = [cluster.add(**make_program("slow")) for _ in range(3)]
    provider.wait_for(lambda s: runs_of(s, "slow") == 2)
    release.set()
    assert {status_of(cluster.done(task_id)) for task_id in ids} == {Status.SUCCESS}
    assert {sandbox.slot for sandbox in provider.sandboxes} == {0, 1}


def test_many_tasks_each_run_once(cluster):
    def echo(command: Command) -> ScriptedProgram:
        return ScriptedProgram(stdout=command.argv[1].encode())

    _, provider = cluster.executor({"say": echo}, slots=2)
    ids = [cluster.add(**make_program("say", str(n))) for n in range(60)]
    outputs = [cluster.done(task_id).replicas[0].result.execute.stdout.inline for task_id in ids]
    assert outputs == [str(n).encode() for n in range(60)]
    assert runs_of(provider, "say") == 60


def add_latency(report: Report, orders: ReportResponse) -> ReportResponse:
    """Make the response look as if the round trip took a minute.

    A run counts as short for two round trips, and a prefetched task waits for four. So neither
    period ends during a test, even on a busy machine.
    """
    return msgspec.structs.replace(orders, held_seconds=orders.held_seconds - 60.0)


def test_short_runs_are_assigned_and_reported_in_groups(cluster):
    link = cluster.line()
    link.altered = add_latency
    ids = [cluster.add() for _ in range(60)]
    _, provider = cluster.executor({"/bin/echo": HELLO}, slots=4, link=link)
    assert {status_of(cluster.done(task_id)) for task_id in ids} == {Status.SUCCESS}
    assert runs_of(provider, "/bin/echo") == 60
    batch_sizes = [len(orders.assign) for _, orders in link.exchanges if orders.assign]
    assert sum(batch_sizes) == 60
    assert max(batch_sizes) > 4
    assert len(batch_sizes) <= 30
    assert sum(bool(report.finished) for report, _ in link.exchanges) < 60


def test_prefetch_is_limited_and_handed_back_on_drain(cluster):
    act, release = blocking_act()
    link = cluster.line()
    link.altered = add_latency
    acts = {"/bin/echo": HELLO, "slow": act}
    executor, provider = cluster.executor(acts, slots=2, link=link, drain=TIMEOUT_SECONDS)
    for _ in range(4):
        cluster.done(cluster.add())
    slow = [cluster.add(**make_program("slow")) for _ in range(2)]
    provider.wait_for(lambda s: runs_of(s, "slow") == 2)
    max_prefetch = 2 * MAX_PREFETCH_PER_SLOT
    rest = [cluster.add() for _ in range(max_prefetch + 3)]

    def list_held():
        with locked_state(executor._jobs) as state:
            return state.held_replicas()

    poll_until(lambda: len(list_held()) == len(slow) + max_prefetch)
    waiting = {held.task for held in list_held()} - {*slow}
    assert len(waiting) == max_prefetch
    stopping = threading.Thread(target=executor.stop)
    stopping.start()
    for task_id in waiting:
        cluster.wait_handed_back(task_id)
    release.set()
    stopping.join(TIMEOUT_SECONDS)
    assert {status_of(cluster.done(task_id)) for task_id in slow} == {Status.SUCCESS}
    assert [cluster.judicator.get(task_id).status for task_id in rest] == [Status.PENDING] * len(
        rest
    )
    assert runs_of(provider, "/bin/echo") == 4


def test_long_runs_are_not_prefetched(cluster, monkeypatch):
    # All runs are long.
    monkeypatch.setattr("accord.core.scheduling.executor.SHORT_RUN_SECONDS", 0.0)
    link = cluster.line()
    link.altered = lambda report, orders: msgspec.structs.replace(
        orders, held_seconds=orders.held_seconds + 1.0
    )
    cluster.executor({"/bin/echo": HELLO}, slots=2, link=link)
    for task_id in [cluster.add() for _ in range(20)]:
        cluster.done(task_id)
    assert max(report.vacant for report in link.sent) == 2


def test_inputs_and_long_outputs_travel_as_blobs(cluster):
    long = bytes(range(256)) * 2000
    acts = {"cat": ScriptedProgram(echo_stdin=True, files={"out.bin": long[:70_000]})}
    cluster.executor(acts)
    upload = "upload-1"
    cluster.judicator.write_blob(upload, 0, long)
    digest, size = cluster.judicator.commit_blob(upload, "alice")
    blob = type(inline_content(b""))(digest=digest, size=size)
    step = make_step(command=("cat",), stdin=blob)
    task = cluster.done(cluster.add(spec=make_spec(execute=step, outputs=("*.bin",))))
    result = task.replicas[0].result
    assert result.execute.stdout.digest == digest
    kept = result.output_files["out.bin"]
    assert cluster.judicator.read_blob(kept.digest, 0, 1 << 20) == long[:70_000]


def test_a_bad_archive_fails_the_task_with_its_message(cluster):
    cluster.executor({"/bin/echo": HELLO})
    spec = make_spec(source=Source(zip=inline_content(b"PK no zip")))
    task = cluster.done(cluster.add(spec=spec))
    assert status_of(task) is Status.FAILED
    assert task.replicas[0].error_class is ErrorClass.BAD_INPUT
    assert "no zip" in task.replicas[0].message
    assert len(task.replicas) == 1


def test_a_compile_error_is_a_result(cluster):
    cluster.executor({"gcc": ScriptedProgram(exit_code=1, stderr=b"error\n")})
    task = cluster.done(cluster.add(spec=make_spec(compile=make_compile_step())))
    assert status_of(task) is Status.COMPILE_FAILED
    assert task.replicas[0].result.compile.stderr.inline == b"error\n"


# -- lost responses----------------------------------------------------------------------


def test_a_lost_assignment_is_in_the_very_next_response_and_runs_once(cluster):
    link = cluster.line()
    link.lost = once(lambda report, orders: bool(orders.assign))
    # The acknowledgement must suffice, without a new list of the held replicas.
    link.cut = lambda report: (
        report if report.hello else msgspec.structs.replace(report, held_replicas=None)
    )
    _, provider = cluster.executor({"/bin/echo": HELLO}, link=link, poll=TIMEOUT_SECONDS)
    task = cluster.done(cluster.add())
    assert status_of(task) is Status.SUCCESS
    lost, repeated = (orders for _, orders in link.exchanges if orders.assign)
    assert (repeated.sequence, repeated.held_seconds) == (lost.sequence + 1, 0)
    assert len(task.replicas) == runs_of(provider, "/bin/echo") == 1


def test_a_result_whose_acknowledgement_was_lost_is_repeated_and_taken_once(cluster):
    link = cluster.line()
    link.lost = once(lambda report, orders: bool(report.finished))
    _, provider = cluster.executor({"/bin/echo": HELLO}, link=link)
    task_id = cluster.add()
    task = cluster.done(task_id)
    link.wait_for(lambda: sum(bool(r.finished) for r, _ in link.exchanges) == 2)
    version = cluster.judicator.get(task_id).task.version
    assert version == task.version
    assert runs_of(provider, "/bin/echo") == 1


def test_a_result_that_the_store_failed_on_is_repeated(cluster):
    link = cluster.line()
    failed = once(lambda report, orders: bool(report.finished))

    def cut(report: Report) -> Report:
        if failed(report, ReportResponse(sequence=0)):
            return msgspec.structs.replace(report, finished=())
        return report

    link.cut = cut
    _, provider = cluster.executor({"/bin/echo": HELLO}, link=link)
    assert status_of(cluster.done(cluster.add())) is Status.SUCCESS
    assert runs_of(provider, "/bin/echo") == 1


def test_cancelled_assignment_overtaken_by_a_newer_report_is_not_run(cluster):
    """Only the response to the latest report is applied."""
    act, release = blocking_act()
    link = cluster.line()
    overtaken, on_its_way = threading.Event(), threading.Event()

    def altered(report: Report, orders: ReportResponse) -> ReportResponse:
        late = any(a.task.spec.execute.command == ("/bin/echo", "hello") for a in orders.assign)
        if late and not on_its_way.is_set():
            on_its_way.set()
            assert overtaken.wait(TIMEOUT_SECONDS)
        return orders

    link.altered = altered
    _, provider = cluster.executor(
        {"slow": act, "/bin/echo": HELLO}, link=link, slots=2, poll=TIMEOUT_SECONDS
    )
    first = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    link.wait_for(lambda: link.sent[-1].vacant == 1 and link.sent[-1].wait > 0)
    late = cluster.add()
    assert on_its_way.wait(TIMEOUT_SECONDS)
    cluster.judicator.cancel(late)
    release.set()
    cluster.done(first)
    assert status_of(cluster.done(late)) is Status.CANCELLED
    overtaken.set()
    cluster.done(cluster.add(**make_program("slow")))
    assert runs_of(provider, "/bin/echo") == 0


def test_every_report_repeated_changes_nothing(cluster):
    link = cluster.line()
    link.twice = True
    _, provider = cluster.executor({"/bin/echo": HELLO}, link=link)
    ids = [cluster.add() for _ in range(10)]
    for task_id in ids:
        assert len(cluster.done(task_id).replicas) == 1
    assert runs_of(provider, "/bin/echo") == 10


def test_losing_half_the_responses_loses_and_duplicates_nothing(cluster):
    count = iter(range(1_000_000))
    link = cluster.line()
    link.lost = lambda report, orders: next(count) % 2 == 0
    _, provider = cluster.executor({"/bin/echo": HELLO}, slots=2, link=link)
    ids = [cluster.add() for _ in range(20)]
    assert [status_of(cluster.done(task_id)) for task_id in ids] == [Status.SUCCESS] * 20
    assert runs_of(provider, "/bin/echo") == 20


def test_results_finished_during_a_report_are_batched_in_the_next(cluster):
    act, release = blocking_act()
    link = cluster.line()
    under_way, go_on = threading.Event(), threading.Event()

    def altered(report: Report, orders: ReportResponse) -> ReportResponse:
        if report.finished and not under_way.is_set():
            under_way.set()
            assert go_on.wait(TIMEOUT_SECONDS)
        return orders

    link.altered = altered
    executor, provider = cluster.executor({"/bin/echo": HELLO, "slow": act}, slots=4, link=link)
    slow = [cluster.add(**make_program("slow")) for _ in range(3)]
    provider.wait_for(lambda s: runs_of(s, "slow") == 3)
    first = cluster.add()
    assert under_way.wait(TIMEOUT_SECONDS)
    release.set()
    assert executor._jobs.wait_for_runs(TIMEOUT_SECONDS)
    go_on.set()
    for task_id in [first, *slow]:
        cluster.done(task_id)
    carried = [{f.task for f in report.finished} for report in link.sent]
    assert [tasks for tasks in carried if tasks][:2] == [{first}, {*slow}]


# -- outages and restarts ----------------------------------------------------------------


def test_result_is_delivered_after_a_judicator_outage(cluster):
    act, release = blocking_act()
    link = cluster.line()
    _, provider = cluster.executor({"slow": act}, link=link)
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    link.away = True
    release.set()
    link.wait_for(lambda: link.failed >= 2)
    link.away = False
    assert status_of(cluster.done(task_id)) is Status.SUCCESS
    assert runs_of(provider, "slow") == 1


def test_a_result_with_long_output_is_delivered_by_the_next_process(cluster):
    long = b"0123456789" * 20_000
    link = cluster.line()
    release = threading.Event()
    acts = {"slow": ScriptedProgram(stdout=long, until=release)}
    executor, provider = cluster.executor(acts, link=link, delivery=0.0, drain=TIMEOUT_SECONDS)
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    link.away = True
    release.set()
    executor.stop()
    assert cluster.judicator.get(task_id).status is Status.RUNNING
    _, second = cluster.executor({})
    task = cluster.done(task_id)
    assert status_of(task) is Status.SUCCESS
    assert len(task.replicas) == 1
    assert task.replicas[0].result.execute.stdout.digest == hashlib.sha256(long).hexdigest()
    assert runs_of(second, "slow") == 0


def test_a_restarted_executor_s_lost_runs_are_lost_at_once(cluster, monkeypatch):
    monkeypatch.setattr("accord.executor.host_info.identify_directory", lambda _: "the same")
    act, release = blocking_act()
    link = cluster.line()
    _, provider = cluster.executor({"slow": act}, link=link, delivery=0.0)
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    link.away = True  # as if it had been killed
    data = cluster.root / "e1" / "instance_key"
    (cluster.root / "e2").mkdir()
    (cluster.root / "e2" / "instance_key").write_bytes(data.read_bytes())
    cluster.executor({"slow": ScriptedProgram(stdout=b"second\n")}, data="e2")
    task = cluster.done(task_id)
    release.set()
    assert [r.outcome for r in task.replicas] == [Outcome.DETACHED, Outcome.SUCCESS]


def test_forgotten_executor_registers_again(cluster):
    cluster.executor({"/bin/echo": HELLO}, poll=0.1)
    cluster.done(cluster.add())
    loop = cluster.judicator.context.loop
    token = loop.stop()
    commit(cluster.store, forgotten_executors=["e1"])
    loop.lead(token)
    assert status_of(cluster.done(cluster.add())) is Status.SUCCESS


def test_a_damaged_output_in_the_spool_makes_the_task_run_again(cluster):
    long = b"x" * 100_000
    release = threading.Event()
    link = cluster.line()
    acts = {"slow": ScriptedProgram(stdout=long, until=release)}
    executor, provider = cluster.executor(acts, link=link, delivery=0.0, drain=TIMEOUT_SECONDS)
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    link.away = True
    release.set()
    executor.stop()
    (stream,) = (cluster.root / "e1" / "spool").glob("*/stdout")
    stream.write_bytes(b"y" * 100_000)
    cluster.executor({"slow": ScriptedProgram(stdout=long)})
    task = cluster.done(task_id)
    assert [r.outcome for r in task.replicas] == [Outcome.CLIENT_ERROR, Outcome.SUCCESS]
    assert "damaged" in task.replicas[0].message


# -- cancellation ------------------------------------------------------------------------


def test_task_is_cancelled_only_after_its_sandbox_is_closed(cluster):
    act, _ = blocking_act()
    _, provider = cluster.executor({"slow": act}, poll=TIMEOUT_SECONDS)
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    cluster.judicator.cancel(task_id)
    task = cluster.done(task_id)
    assert status_of(task) is Status.CANCELLED
    assert task.replicas[0].killed_at is not None
    assert provider.sandboxes[-1].closed


def test_a_cancel_between_compile_and_execute_is_obeyed(cluster):
    compiled = threading.Event()
    _, provider = cluster.executor({"gcc": ScriptedProgram(until=compiled), "/bin/echo": HELLO})
    task_id = cluster.add(spec=make_spec(compile=make_compile_step()))
    provider.wait_for(lambda s: runs_of(s, "gcc") == 1)
    cluster.judicator.cancel(task_id)
    provider.wait_for(lambda s: s.sandboxes[-1].kills > 0)
    compiled.set()
    assert status_of(cluster.done(task_id)) is Status.CANCELLED
    assert runs_of(provider, "/bin/echo") == 0


def test_a_cancelled_run_that_still_lives_keeps_its_slot(cluster):
    closing, closed = threading.Event(), threading.Event()

    class Slow(ScriptedSandboxProvider):
        def on_close(self) -> None:
            closing.set()
            assert closed.wait(TIMEOUT_SECONDS)
            super().on_close()

    act, _ = blocking_act()
    provider = Slow({"slow": act, "/bin/echo": HELLO})
    executor, _ = cluster.executor(provider)
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    cluster.judicator.cancel(task_id)
    assert closing.wait(TIMEOUT_SECONDS)
    assert executor._jobs._state.demand.vacant_slots() == 0
    assert cluster.judicator.get(task_id).status is Status.CANCELLING
    second = cluster.add()
    closed.set()
    assert status_of(cluster.done(task_id)) is Status.CANCELLED
    assert status_of(cluster.done(second)) is Status.SUCCESS


def test_sandbox_cleanup_failure_disables_the_slot(cluster):
    executor, provider = cluster.executor({"/bin/echo": HELLO})
    provider.close_fails = SandboxError("A process does not die.")
    task_id = cluster.add()
    assert executor.wait(TIMEOUT_SECONDS)
    assert executor.failure is not None
    assert "No slot's sandbox can be cleaned up" in executor.failure
    executor.stop()
    replica = cluster.judicator.get(task_id).task.replicas[0]
    assert replica.state is ReplicaState.IN_PROGRESS or replica.outcome is Outcome.CLIENT_ERROR
    assert runs_of(provider, "/bin/echo") == 1


def test_with_one_slot_of_two_out_of_service_work_goes_on_in_the_other(cluster):
    bad = SandboxError("A process does not die.")
    _, provider = cluster.executor({"/bin/echo": HELLO}, slots=2)
    provider.close_fails = bad
    first = cluster.add()
    provider.wait_for(lambda s: any(b.closed for b in s.sandboxes))
    provider.close_fails = None
    ids = [cluster.add() for _ in range(4)]
    assert [status_of(cluster.done(i)) for i in [first, *ids]] == [Status.SUCCESS] * 5


# -- stopping ----------------------------------------------------------------------------


def test_a_stop_lets_short_runs_finish_and_delivers_them(cluster):
    act, release = blocking_act()
    executor, provider = cluster.executor({"slow": act}, drain=TIMEOUT_SECONDS)
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    stopping = threading.Thread(target=executor.stop)
    stopping.start()
    release.set()
    stopping.join(TIMEOUT_SECONDS)
    assert status_of(cluster.judicator.get(task_id).task) is Status.SUCCESS


def test_stop_kills_unfinished_runs_which_are_retried_elsewhere(cluster):
    act, _ = blocking_act()
    executor, provider = cluster.executor({"slow": act})
    task_id = cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    executor.stop()
    task = cluster.judicator.get(task_id).task
    assert task.replicas[0].outcome is Outcome.ABORTED
    assert "stopped" in task.replicas[0].message
    assert all(sandbox.closed for sandbox in provider.sandboxes)
    cluster.executor({"slow": ScriptedProgram(stdout=b"again\n")}, name="e2", data="e2")
    assert status_of(cluster.done(task_id)) is Status.SUCCESS


def test_a_stop_waits_no_longer_than_the_limit_and_finishes_what_can_be(cluster):
    act, _ = blocking_act()
    short, release = blocking_act()
    executor, provider = cluster.executor({"slow": act, "short": short}, slots=2, drain=0.5)
    slow, quick = cluster.add(**make_program("slow")), cluster.add(**make_program("short"))
    provider.wait_for(lambda s: len(s.runs) == 2)
    stopping = threading.Thread(target=executor.stop)
    stopping.start()
    release.set()
    assert status_of(cluster.done(quick)) is Status.SUCCESS
    stopping.join(TIMEOUT_SECONDS)
    assert not stopping.is_alive()
    assert "stopped" in cluster.judicator.get(slow).task.replicas[0].message


def test_spooled_results_are_delivered_once_after_a_restart(cluster):
    link, replay = cluster.line(), cluster.line()
    acts = {"say": lambda command: ScriptedProgram(stdout=command.argv[1].encode())}
    executor, provider = cluster.executor(
        acts, slots=2, link=link, delivery=0.0, drain=TIMEOUT_SECONDS
    )
    link.cut = lambda report: msgspec.structs.replace(report, finished=())
    ids = [cluster.add(**make_program("say", str(n))) for n in range(6)]
    provider.wait_for(lambda s: len(s.runs) == 6)
    executor.stop()
    assert len(Spool(cluster.root / "e1" / "spool").restore()) == 6
    _, second = cluster.executor(acts, link=replay)
    outputs = [cluster.done(task_id).replicas[0].result.execute.stdout.inline for task_id in ids]
    assert outputs == [str(n).encode() for n in range(6)]
    assert {held.task for held in replay.sent[0].held_replicas} == {*ids}
    replay.wait_for(lambda: {k for _, o in replay.exchanges for k, _ in o.acknowledged} == {*ids})
    assert second.runs == []


def test_the_judicator_learns_at_once_whether_there_are_workspaces(cluster):
    executor, _ = cluster.executor({}, poll=60)

    def is_open_report_sent(*, has_workspaces: bool) -> bool:
        report = executor._jobs._reporter._latest
        return bool(report and report.wait and report.has_workspaces is has_workspaces)

    poll_until(lambda: is_open_report_sent(has_workspaces=False))
    executor._jobs.withhold_memory(1)
    poll_until(lambda: is_open_report_sent(has_workspaces=True))
    executor._jobs.withhold_memory(0)
    poll_until(lambda: is_open_report_sent(has_workspaces=False))


def test_a_draining_executor_takes_no_work(cluster):
    link = cluster.line()
    executor, provider = cluster.executor({"/bin/echo": HELLO}, link=link, poll=0.1)
    assert executor.drain(TIMEOUT_SECONDS)
    link.wait_for(lambda: any(r.draining for r, _ in link.exchanges))
    task_id = cluster.add()
    executor.stop()
    assert cluster.judicator.get(task_id).status is Status.PENDING
    assert runs_of(provider, "/bin/echo") == 0
    assert cluster.judicator.executors()[0].state is ExecutorState.DRAINING


@pytest.mark.parametrize(
    ("is_cancelled", "status"), [(False, Status.PENDING), (True, Status.CANCELLED)]
)
def test_a_stop_answers_an_assignment_that_was_on_its_way(cluster, is_cancelled, status):
    link = cluster.line()
    # Only the final reports, which the stopping thread sends, learn about the task.
    stopping_thread = threading.current_thread()
    link.lost = lambda _, response: (
        bool(response.assign or response.cancel)
        and threading.current_thread() is not stopping_thread
    )
    executor, provider = cluster.executor({"/bin/echo": HELLO}, link=link)
    task_id = cluster.add()
    link.wait_for(lambda: any(response.assign for _, response in link.exchanges))
    if is_cancelled:
        cluster.judicator.cancel(task_id)

    executor.stop()

    assert cluster.judicator.get(task_id).status is status
    assert runs_of(provider, "/bin/echo") == 0


def test_the_final_report_lists_the_held_replicas_for_a_new_leader(cluster):
    link = cluster.line()
    executor, _ = cluster.executor({"/bin/echo": HELLO}, link=link)
    cluster.done(cluster.add())

    executor.stop()

    final = max(link.sent, key=lambda report: report.sequence)
    assert final.held_replicas == ()


def test_stop_during_an_outage_keeps_the_result_spooled(cluster):
    act, release = blocking_act()
    link = cluster.line()
    executor, provider = cluster.executor(
        {"slow": act}, link=link, delivery=0.0, drain=TIMEOUT_SECONDS
    )
    cluster.add(**make_program("slow"))
    provider.wait_for(lambda s: runs_of(s, "slow") == 1)
    link.away = True
    release.set()
    executor.stop()
    assert len(Spool(cluster.root / "e1" / "spool").restore()) == 1


def test_start_and_stop_may_come_twice_and_in_any_order(cluster):
    executor, provider = cluster.executor({"/bin/echo": HELLO})
    executor.start()
    executor.stop()
    executor.stop()
    assert provider.closed
    assert executor.wait(0)
    never, _ = cluster.executor({}, data="e2", start=False)
    never.stop()
    never.stop()
    never.start()
    assert never.wait(0)


# -- startup checks ----------------------------------------------------------------------


def test_a_second_process_on_the_same_data_is_refused(cluster):
    cluster.executor({})
    second, _ = cluster.executor({}, start=False)
    with pytest.raises(NameTaken, match="Another executor runs on"):
        second.start()


def test_an_executor_whose_name_is_taken_stops_with_a_clear_reason(cluster):
    link = cluster.line()
    cluster.executor({"/bin/echo": HELLO}, link=link)
    link.wait_for(lambda: bool(link.exchanges))
    clone, provider = cluster.executor({"/bin/echo": HELLO}, data="e2", name="e1")
    assert clone.wait(TIMEOUT_SECONDS)
    assert clone.failure is not None
    assert "e1" in clone.failure
    cluster.done(cluster.add())
    assert runs_of(provider, "/bin/echo") == 0


def test_failed_isolation_check_prevents_startup(cluster):
    checks = {"fork": "blocked", "network": "not run: no control", "shadow": "read /etc/shadow"}
    sandbox = ScriptedSandboxProvider({}, Isolation(level="bwrap+cgv2", checks=checks))
    executor, _ = cluster.executor(sandbox, start=False)
    with pytest.raises(SandboxError, match="shadow: read /etc/shadow"):
        executor.start()
    assert cluster.judicator.executors() == []


def test_idle_executor_reports_every_third_of_a_lease_and_lists_its_replicas_only_once(cluster):
    link = cluster.line()
    cluster.executor({}, link=link, lease=0.15, poll=TIMEOUT_SECONDS)
    link.wait_for(lambda: len(link.exchanges) >= 4)
    first, *later = link.sent
    assert (first.hello is not None, first.held_replicas) == (True, ())
    assert all(0 < report.wait <= 0.05 for report in later)
    assert all(report.hello is None and report.held_replicas is None for report in later)


# -- live output and phases --------------------------------------------------------------


def follow_until(
    cluster: VirtualCluster,
    task_id: TaskId,
    enough: Callable[[dict[str, bytes]], bool],
    number: int = 0,
) -> None:
    """Follow a replica's live output until ``enough`` accepts it."""
    streams: dict[str, bytes] = {}
    cursor = ""
    while not enough(streams):
        updates = cluster.judicator.follow(task_id, cursor, TIMEOUT_SECONDS)
        assert not updates.done, "the output was to be seen while the program ran"
        cursor = updates.cursor
        for chunk in updates.chunks:
            if chunk.number != number:
                continue
            received = streams.get(chunk.stream, b"")
            assert chunk.offset == len(received)
            streams[chunk.stream] = received + chunk.data


@pytest.mark.parametrize("drops", [False, True])
def test_live_output_is_exact_while_the_program_runs(cluster, drops):
    data = bytes(i % 251 for i in range(300_000))
    release = threading.Event()
    link = cluster.line()
    if drops:
        count = iter(range(1_000_000))
        link.lost = lambda report, orders: bool(report.output) and next(count) % 2 == 0
    chunks = [data[i : i + 7_001] for i in range(0, len(data), 7_001)]
    act = ScriptedProgram(stderr=b"err\n", chunks=lambda: chunks, until=release)
    cluster.executor({"talk": act}, link=link)
    task_id = cluster.add(**make_program("talk"))
    expected = {"stdout": data, "stderr": b"err\n"}
    follow_until(cluster, task_id, lambda output: output == expected)
    release.set()
    cluster.done(task_id)


def test_live_output_that_was_stored_outlives_its_executor(cluster, monkeypatch):
    monkeypatch.setattr("accord.executor.host_info.identify_directory", lambda _: "the same")
    link = cluster.line()
    release = threading.Event()
    acts = {"talk": ScriptedProgram(stdout=b"lost \xff\n", until=release)}
    cluster.executor(acts, link=link, delivery=0.0)
    task_id = cluster.add(**make_program("talk"))
    follow_until(cluster, task_id, lambda output: output == {"stdout": b"lost \xff\n"})
    link.away = True  # as if it had been killed
    follow_until(cluster, task_id, lambda output: output == {"stdout": b"lost \xff\n"})
    data = cluster.root / "e1" / "instance_key"
    (cluster.root / "e2").mkdir()
    (cluster.root / "e2" / "instance_key").write_bytes(data.read_bytes())
    second = threading.Event()
    cluster.executor({"talk": ScriptedProgram(stdout=b"again\n", until=second)}, data="e2")
    follow_until(cluster, task_id, lambda output: output == {"stdout": b"again\n"}, number=1)
    release.set()
    second.set()
    assert cluster.done(task_id).replicas[1].result.execute.stdout.inline == b"again\n"


def test_live_output_that_was_not_stored_is_sent_again(cluster):
    release = threading.Event()
    link = cluster.line()
    unstored = threading.Event()

    def cut(report: Report) -> Report:
        if report.output and not unstored.is_set():
            return msgspec.structs.replace(report, output=())
        return report

    def altered(report: Report, orders: ReportResponse) -> ReportResponse:
        if report.output and not unstored.is_set():
            unstored.set()
            return msgspec.structs.replace(orders, output_stored=False)
        return orders

    link.cut, link.altered = cut, altered
    cluster.executor({"talk": ScriptedProgram(stdout=b"hello\n", until=release)}, link=link)
    task_id = cluster.add(**make_program("talk"))
    follow_until(cluster, task_id, lambda output: output == {"stdout": b"hello\n"})
    release.set()
    cluster.done(task_id)


def test_output_per_report_is_limited(cluster):
    data = b"x" * (1 << 20)
    release = threading.Event()
    link = cluster.line()
    act = ScriptedProgram(chunks=lambda: [data] * 8, until=release)
    cluster.executor({"flood": act}, link=link)
    task_id = cluster.add(**make_program("flood"))
    link.wait_for(lambda: sum(len(r.output) for r, _ in link.exchanges) >= 3)
    release.set()
    task = cluster.done(task_id)
    chunks = [c for r, _ in link.exchanges for c in r.output]
    assert max(len(c.data) for c in chunks) <= 64 << 10
    assert task.replicas[0].result.execute.stdout.size == 8 << 20


def test_short_program_costs_one_report(cluster):
    link = cluster.line()
    cluster.executor({"/bin/echo": HELLO}, link=link)
    task_id = cluster.done(cluster.add()).id
    carried = [r for r in link.sent if r.finished or r.output or r.progress]
    assert [run.task for run in carried[0].finished] == [task_id]
    assert carried[0].wait > 0, "it should also ask for the next task"


def test_phases_of_a_long_run_are_reported(cluster):
    compiled, ran = threading.Event(), threading.Event()
    acts = {"gcc": ScriptedProgram(until=compiled), "/bin/echo": ScriptedProgram(until=ran)}
    cluster.executor(acts)
    task_id = cluster.add(spec=make_spec(compile=make_compile_step()))
    phases: list[Phase] = []
    cursor = ""
    while phases[-1:] != [Phase.RUNNING]:
        updates = cluster.judicator.follow(task_id, cursor, TIMEOUT_SECONDS)
        cursor = updates.cursor
        if updates.view and (phase := updates.view.phases.get(0)) and phase not in phases:
            phases.append(phase)
            if phase is Phase.COMPILING:
                compiled.set()
    ran.set()
    assert status_of(cluster.done(task_id)) is Status.SUCCESS
    assert phases[-2:] == [Phase.COMPILING, Phase.RUNNING]


# -- its own faults ----------------------------------------------------------------------


def test_a_fault_of_a_slot_is_reported_and_the_slot_goes_on(cluster, monkeypatch):
    broken = threading.Event()

    def breaks(command: Command) -> ScriptedProgram:
        if broken.is_set():
            return HELLO
        broken.set()
        raise RuntimeError("a fault of our own")

    cluster.executor({"/bin/echo": breaks})
    task = cluster.done(cluster.add())
    assert [r.outcome for r in task.replicas] == [Outcome.CLIENT_ERROR, Outcome.SUCCESS]
    assert task.replicas[0].error_class is ErrorClass.INTERNAL_FAIL
    assert "a fault of our own" in task.replicas[0].message


def test_unserializable_result_is_an_error_and_frees_the_slot(cluster):
    broken = threading.Event()

    def breaks(command: Command) -> ScriptedProgram:
        if broken.is_set():
            return HELLO
        broken.set()
        raise RuntimeError("a name that is no text: \udcff")

    cluster.executor({"/bin/echo": breaks})
    task = cluster.done(cluster.add())
    assert [r.outcome for r in task.replicas] == [Outcome.CLIENT_ERROR, Outcome.SUCCESS]
    assert "UnicodeEncodeError" in task.replicas[0].message


def test_report_loop_survives_an_internal_error(cluster):
    link = cluster.line()
    failed = once(lambda report, orders: bool(report.finished))

    def lost(report: Report, orders: ReportResponse) -> bool:
        if failed(report, orders):
            raise RuntimeError("a fault of our own")
        return False

    link.lost = lost
    cluster.executor({"/bin/echo": HELLO}, link=link)
    cluster.done(cluster.add())
    link.wait_for(lambda: sum(bool(r.finished) for r, _ in link.exchanges) == 2)


def test_verdicts_reach_the_task(cluster):
    cluster.executor({"/bin/echo": ScriptedProgram(signal=9, limit="memory")})
    task = cluster.done(cluster.add())
    assert status_of(task) is Status.RUN_FAILED
    assert task.replicas[0].verdict is Verdict.MEMORY_LIMIT
