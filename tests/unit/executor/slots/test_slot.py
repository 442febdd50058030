"""A slot starts its worker on demand, fails the replica if the worker dies, and replaces it."""

from __future__ import annotations

import threading

import pytest

from accord.core.model.errors import SandboxError
from accord.core.model.result import ErrorClass, Failure, Verdict
from accord.executor.slots.slot import WORKER_IDLE_TTL_SECONDS, Slot
from accord.executor.workers.shared import SharedCalls
from tests.support.builders import make_compile_step
from tests.support.scripted_sandbox import ScriptedProgram
from tests.support.thread_workers import ThreadWorker
from tests.unit.executor.run import test_cases
from tests.unit.executor.run.test_cases import SLOTS, Slots, result

slots = test_cases.slots


def failure(slots: Slots, number: int = 1) -> Failure:
    end = slots.end(number).end
    assert isinstance(end, Failure), end
    return end


def run_echo(slots: Slots, number: int) -> None:
    slots.assign(number)
    assert result(slots.end(number)).verdict is Verdict.OK
    wait_until_idle(slots)


def wait_until_idle(slots: Slots) -> None:
    slots.bench.clock.wait_for_wait(WORKER_IDLE_TTL_SECONDS)
    assert slots.jobs.idle_slot_count == SLOTS


def worker_of(slots: Slots, slot: int) -> ThreadWorker:
    return next(worker for worker in slots.launcher.workers if worker.slot == slot)


def test_tasks_that_come_one_by_one_share_one_worker(slots: Slots) -> None:
    assert slots.launcher.workers == []
    for number in range(1, 5):
        run_echo(slots, number)
    assert len(slots.launcher.workers) == 1


def test_an_idle_worker_exits_and_the_next_task_gets_a_new_one(slots: Slots) -> None:
    run_echo(slots, 1)
    slots.bench.clock.advance(WORKER_IDLE_TTL_SECONDS)
    slots.launcher.workers[0].join()
    slots.assign(2)
    assert result(slots.end(2)).verdict is Verdict.OK
    assert len(slots.launcher.workers) == 2


def test_a_worker_that_died_while_idle_fails_no_replica(slots: Slots) -> None:
    run_echo(slots, 1)
    slots.launcher.workers[0].kill()
    run_echo(slots, 2)


# Python raises RuntimeError if it has no descriptor left for one that it receives.
@pytest.mark.parametrize("error_type", [SandboxError, OSError, RuntimeError])
def test_a_worker_that_cannot_start_is_the_machines_failure(
    slots: Slots, error_type: type[Exception]
) -> None:
    slots.launcher.launch_fails = error_type("Too many processes.")
    slots.assign(1)
    end = failure(slots)
    assert (end.error_class, end.started) == (ErrorClass.RESOURCE_FAIL, False)
    assert "Too many processes." in end.message
    slots.launcher.launch_fails = None
    run_echo(slots, 2)


def test_the_death_of_a_borrower_fails_the_replica_and_stops_its_other_cases(slots: Slots) -> None:
    never = threading.Event()
    slots.cases({name: ScriptedProgram(until=never) for name in (b"1", b"2", b"3", b"4")})
    slots.running("cat", "cat", "cat")
    slots.launcher.workers[-1].kill()
    assert failure(slots).error_class is ErrorClass.INTERNAL_FAIL
    slots.running()


def test_the_death_of_the_tasks_own_worker_stops_its_borrowers(slots: Slots) -> None:
    never = threading.Event()
    slots.cases({name: ScriptedProgram(until=never) for name in (b"1", b"2", b"3", b"4")})
    slots.running("cat", "cat", "cat")
    slots.launcher.workers[0].kill()
    assert failure(slots).error_class is ErrorClass.INTERNAL_FAIL
    assert all(sandbox.closed for sandbox in slots.provider.sandboxes[1:])
    slots.running()


def test_another_run_compiles_if_the_compiling_worker_dies(slots: Slots) -> None:
    slots.provider.acts["gcc"] = ScriptedProgram(until=threading.Event())
    slots.assign(1, compile=make_compile_step())
    slots.running("gcc")
    slots.assign(2, compile=make_compile_step())
    slots.provider.wait_for(lambda provider: len(provider.sandboxes) == 2)
    slots.provider.acts["gcc"] = ScriptedProgram()
    worker_of(slots, slots.provider.sandboxes[0].slot).kill()
    assert failure(slots).error_class is ErrorClass.INTERNAL_FAIL
    assert result(slots.end(2)).verdict is Verdict.OK


def test_idle_slots_borrow_cases_in_chunks(slots: Slots, monkeypatch) -> None:
    release, chunks, run_work = threading.Event(), [], Slot._run_work

    def record_chunk(self: Slot, activity, chunk=None):
        chunks.extend([chunk.indexes] if chunk else [])
        return run_work(self, activity, chunk)

    monkeypatch.setattr(Slot, "_run_work", record_chunk)
    slots.cases({b"%d" % n: ScriptedProgram(echo_stdin=True, until=release) for n in range(60)})
    slots.running("cat", "cat", "cat")
    release.set()
    assert [case.verdict for case in result(slots.end()).cases] == ["ok"] * 60
    assert min(map(len, chunks[:2])) > 5


def test_test_cases_make_no_call_to_the_executor(slots: Slots, monkeypatch) -> None:
    calls: list[object] = []
    monkeypatch.setattr(SharedCalls, "serve", lambda _, call: calls.append(call))
    slots.cases({b"%d" % n: ScriptedProgram(echo_stdin=True) for n in range(20)})
    assert len(result(slots.end()).cases) == 20
    assert calls == []
