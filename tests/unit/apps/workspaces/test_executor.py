"""What an executor concludes from the responses of a workspace's agent."""

import contextlib
import os
import threading
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from accord.apps.workspaces.executor.fair_semaphore import FairSemaphore
from accord.apps.workspaces.executor.host import _start_thread
from accord.apps.workspaces.executor.instance import Instance
from accord.apps.workspaces.executor.process import Process
from accord.apps.workspaces.executor.sandbox import SandboxLimits
from accord.apps.workspaces.executor.tenant import Tenant
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.protocol import READ_WAIT_SECONDS, End, Start, Update
from accord.clock import call_in_thread
from accord.core.model.errors import Corrupt, DamagedInput, NotFound, SandboxError
from accord.core.model.ids import Digest, UserName
from accord.core.model.limits import MIB
from accord.core.model.result import Content
from tests.support.clock import FakeClock


class FakeSandbox:
    """Has one background process until it gets a signal, and no changed files."""

    limits = SandboxLimits(memory=MIB, disk=1000 * MIB)

    def __init__(self):
        self.requests, self.process_count = [], 1

    def request(self, verb, *fields, **_):
        self.requests.append((verb, *fields))
        if verb == "signal":
            self.kill()
        return [100 * MIB, self.process_count], []

    def kill(self):
        self.process_count = 0


def make_instance(sandbox, directory, store: Any = None):
    setup = Setup(layers=(Content(digest=Digest("a" * 64), size=100 * MIB),))
    workspace = Workspace(id="w", user=UserName("ann"), secret="", template="", setup=setup)
    unused: Any = None
    return Instance(
        workspace, sandbox, store, FakeClock(), variables={}, temp_dir=str(directory), fail=unused
    )


def test_the_first_commit_of_a_resumed_workspace_replaces_no_layer(tmp_path):
    make_instance(sandbox := FakeSandbox(), tmp_path).commit()
    assert sandbox.requests == [("save", 1, 1)]


def test_killing_a_process_that_was_not_yet_counted_is_a_restart(tmp_path):
    updates: list[Update] = []
    parts: Any = SimpleNamespace(
        clock=FakeClock(),
        judicators=SimpleNamespace(update=updates.append),
        kernel=SimpleNamespace(gate=SimpleNamespace(leave=lambda _: None)),
    )
    tenant = Tenant("w", 1, parts)
    tenant.instance = make_instance(FakeSandbox(), tmp_path)
    tenant.save_and_end("Its executor was stopped.")
    assert [update.restart_reason for update in updates] == ["Its executor was stopped."]


def test_killing_all_processes_waits_for_one_that_is_starting(tmp_path):
    lock, has_progressed, refusals = threading.Lock(), threading.Event(), []

    @contextlib.contextmanager
    def report_waiting():
        has_progressed.set()
        with lock:
            yield

    def refuse_during_spawn(*_, **__):
        instance._lock = report_waiting()
        refusals.append(call_in_thread(instance.refuse_starts))
        refusals[0].add_done_callback(lambda _: has_progressed.set())
        has_progressed.wait()
        raise SandboxError("It has waited." if not refusals[0].done() else "It was too early.")

    instance: Any = make_instance(SimpleNamespace(request=refuse_during_spawn), tmp_path)
    instance._lock = lock
    with pytest.raises(SandboxError, match="waited"):
        instance.perform("p", Start(argv=("true",), cwd="/"))
    refusals[0].result()
    assert instance.is_stopping


def test_work_is_not_dropped_when_no_thread_can_start(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    _start_thread((done := threading.Event()).set)
    assert done.is_set()


@pytest.mark.parametrize("error", [DamagedInput, NotFound])
def test_a_damaged_or_missing_layer_is_named_as_the_workspaces(tmp_path, error):
    def read_chunks(*_):
        yield b"the intact part"
        raise error

    parts: Any = SimpleNamespace(
        clock=FakeClock(),
        directory=tmp_path,
        download_permits=threading.Semaphore(),
        kernel=SimpleNamespace(inputs=SimpleNamespace(chunks=read_chunks)),
    )
    instance = make_instance(sandbox := FakeSandbox(), tmp_path)
    with pytest.raises(Corrupt, match=r"workspace's stored file a{64} is damaged or missing"):
        Tenant("w", 1, parts)._load_layers(instance.sandbox, instance.workspace)
    assert sandbox.requests == []


def test_a_released_permit_goes_to_the_longest_waiter():
    permits, order = FairSemaphore(1, clock := FakeClock()), []

    def enter(number):
        with permits:
            order.append(number)

    with permits:
        for number in (1, 2):
            call_in_thread(partial(enter, number))
            clock.wait_for_waiters(number)
    enter(3)
    assert order == [1, 2, 3]


def open_pipe_with(data):
    read_fd, write_fd = os.pipe()
    os.write(write_fd, data)
    os.close(write_fd)
    return read_fd


def test_the_last_output_waits_for_the_commit_and_comes_with_the_end():
    clock, start = FakeClock(), Start(argv=("echo",), cwd="/")
    status_fd, streams = open_pipe_with(b"0"), {open_pipe_with(b"42"): "stdout"}
    process = Process("p", 2, start, clock, status_fd=status_fd, input_fd=None, streams=streams)
    reads = []

    def commit(_end):
        reads.append(call_in_thread(partial(process.read, 0)))
        clock.wait_for_waiters()
        assert clock.deadlines() == [READ_WAIT_SECONDS]
        return True

    process.run(lambda: None, commit)
    output = reads[0].result()
    assert (output.chunks, output.end) == ((("stdout", b"42"),), End(exit_code=0))


class WritingSandbox(FakeSandbox):
    """Each layer has 3,000 bytes that cannot be compressed."""

    def request(self, verb, *fields, fds=(), **_):
        os.write(fds[0], os.urandom(3000))
        return super().request(verb, *fields)


def test_layers_are_inline_while_the_document_has_room_but_never_for_a_build(tmp_path):
    updates = []
    store = SimpleNamespace(
        upload=lambda *_: Content(digest=Digest("b" * 64), size=3000),
        commit=lambda update, _: updates.append(update),
    )
    instance = make_instance(WritingSandbox(), tmp_path, store)
    for merges_all in (False, False, False, True):
        instance.commit(merges_all=merges_all)
    assert [bool(update.layers[-1].inline) for update in updates] == [True, True, False, False]
