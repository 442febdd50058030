"""Containers and their recoveries, on a workspace in memory that can fail at every request."""

import contextlib
import dataclasses
import io
import itertools
import json
import threading
from typing import Any

import pytest

from accord.apps.docker.config import Options
from accord.apps.docker.engine import Engine
from accord.apps.docker.errors import Lost
from accord.apps.docker.execs import Exec
from accord.apps.docker.gateway import Gateway
from accord.apps.docker.host_ports import HostPorts
from accord.apps.docker.records import Recorder
from accord.client import Invalid, Unreachable
from accord.client.workspace_model import Output, Process
from tests.support.clock import FakeClock
from tests.support.memory.workspaces import RANDOM, RANDOM_EXIT, MemoryClient, MemoryServer

EPISODE = (
    ("echo 1 >> /log", None),
    ("echo out; echo 2 >> /log; echo error >&2; exit 3", None),
    ("cat >> /log", b"3\n"),
    ("cat /log", None),
)
RESULTS = [(0, b""), (3, b"out\nerror\n"), (0, b""), (0, b"1\n2\n3\n")]
INPUT_REQUESTS = range(2, 6)
"""The requests of the call with input, which is not repeated if it has got only a part of that."""
REQUEST_COUNT = 7


class HastyClock(FakeClock):
    """Skips the pauses between retries and between repeated calls."""

    def wait_event(self, event, timeout):
        return event.is_set()


class Harness:
    """The client of one exec."""

    def __init__(self, stdin):
        self.output = b""
        self.is_waiting = True
        self._stdin = stdin

    def is_connected(self):
        return self.is_waiting

    def send(self, _stream, data):
        self.output += data

    def receive(self):
        return [self._stdin]


class Run:
    """``accord docker`` with one container, without its socket."""

    def __init__(self, directory, **options):
        self.server = MemoryServer()
        self.clock = HastyClock()
        self._records = io.BytesIO()
        self.recorder = Recorder(
            self._records, self.clock, lambda _line: None, lambda: None, fails_fast=False
        )
        client: Any = MemoryClient(self.server)
        self.engine = Engine(
            Gateway(client, "run", self.clock),
            Options(default_memory_bytes=128 << 20, **options),
            directory,
            self.recorder,
            HostPorts((), "", print),
            print,
        )

    def start(self, *command, **host):
        body = {"Image": "test", "Cmd": command or ["sleep", "2h"], "HostConfig": host}
        self.container = self.engine.create_container("box", "", body)
        self.container.start()
        return self

    def execute(self, script, stdin=None, harness=None):
        """Return the exit code and the output, or None if the container is lost."""
        harness = harness or Harness(stdin)
        body = {"Cmd": ["sh", "-c", script], "AttachStdin": stdin is not None}
        try:
            execution = self.engine.create_exec(
                self.container, {**body, "AttachStdout": True, "AttachStderr": True}
            )
        except Lost:
            return None
        execution.run(harness)
        return None if execution.exit_code is None else (execution.exit_code, harness.output)

    def disturb(self, fault, number=0):
        """Let ``fault`` perform one of the next requests. Return an event that is set once it has."""
        numbers = itertools.count()
        has_happened = threading.Event()

        def intercept(perform):
            if next(numbers) != number:
                return perform()
            has_happened.set()
            return fault(self.server, perform)

        self.server.intercept = intercept
        return has_happened

    def read_records(self):
        return [json.loads(line) for line in self._records.getvalue().splitlines()]

    def list_events(self):
        return [each["event"] for each in self.read_records() if each["event"] != "delay"]


@pytest.fixture
def open_run(tmp_path):
    with contextlib.ExitStack() as stack:

        def open_one(**options):
            opened = Run(tmp_path, **options)
            stack.callback(opened.engine.close)
            return opened

        yield open_one


@pytest.fixture
def run(open_run):
    return open_run().start()


# -- faults ------------------------------------------------------------------------------------


def kill_before(server, perform):
    server.kill_executor()
    return perform()


def kill_after(server, perform):
    result = perform()
    server.kill_executor()
    return result


def lose_response(_server, perform):
    perform()
    raise Unreachable("The gateway has died.")


def kill_and_lose_response(server, perform):
    return lose_response(server, lambda: kill_after(server, perform))


def move_and_lose_response(server, perform):
    perform()
    server.take_checkpoint()
    return lose_response(server, server.kill_executor)


@pytest.mark.parametrize("checkpoint_step", [None, 0, 1, 2], ids=lambda step: f"checkpoint {step}")
@pytest.mark.parametrize("number", range(REQUEST_COUNT))
@pytest.mark.parametrize(
    "fault",
    [kill_before, kill_after, lose_response, kill_and_lose_response, move_and_lose_response],
)
def test_a_fault_at_any_request_changes_no_result_or_is_a_recorded_loss(
    run, fault, number, checkpoint_step
):
    has_happened = run.disturb(fault, number)

    results = []
    for step, call in enumerate(EPISODE):
        results.append(run.execute(*call))
        if step == checkpoint_step:
            run.server.take_checkpoint()
    events = run.list_events()

    assert has_happened.is_set()
    assert events.count("recovery") >= run.server.restore_count
    assert all(result in (right, None) for result, right in zip(results, RESULTS, strict=True))
    if results != RESULTS:
        assert "loss" in run.list_events()
        assert fault is move_and_lose_response or number in INPUT_REQUESTS
        assert fault is not lose_response


@pytest.mark.parametrize("number", range(5))
def test_a_second_kill_during_the_recovery_runs_no_command_twice(run, number):
    run.execute("echo 1 >> /log")
    run.execute("echo 2 >> /log")

    run.disturb(kill_and_lose_response, number)
    run.server.kill_executor()

    assert run.execute("cat /log") == (0, b"1\n2\n")


def test_a_recovery_is_recorded_and_repeats_only_what_the_checkpoint_lacks(run):
    run.execute("echo held >> /log")
    run.server.take_checkpoint()
    run.execute("echo repeated >> /log")

    run.server.kill_executor()

    assert run.execute("cat /log") == (0, b"held\nrepeated\n")
    assert run.list_events() == ["recovery"]
    assert run.recorder.conclude(0) == 0


@pytest.mark.parametrize(
    ("script", "cause"), [(RANDOM, "printed something else"), (RANDOM_EXIT, "another exit code")]
)
def test_a_repeat_with_another_result_is_a_loss(run, script, cause):
    run.execute(script)

    run.server.kill_executor()

    assert run.execute("exit 0") is None
    assert run.list_events() == ["recovery", "loss"]
    assert cause in run.read_records()[-1]["cause"]


def test_a_command_whose_result_is_gone_after_a_move_does_not_run_again(run):
    def move_before_the_first_read(server, perform):
        started = perform()
        server.take_checkpoint()
        server.kill_executor()
        return dataclasses.replace(started, first_output=Output())

    run.disturb(move_before_the_first_read)

    assert run.execute("echo once >> /log") is None
    assert run.list_events()[-1] == "loss"


def test_a_container_is_recovered_only_twice(run):
    results = []
    for _ in range(3):
        run.execute("echo state >> /dev/shm/a")
        run.server.kill_executor()
        results.append(run.execute("exit 0"))

    assert results == [(0, b""), (0, b""), None]
    assert run.list_events() == ["recovery", "recovery", "loss"]


@pytest.mark.parametrize("has_checkpoint", [True, False])
@pytest.mark.parametrize(
    ("command", "has_init"),
    [(("sleep", "2h"), True), (("sh", "-c", "sleep infinity"), False)],
    ids=["init", "shell"],
)
def test_popular_idle_commands_survive_a_kill(open_run, command, has_init, has_checkpoint):
    run = open_run().start(*command, Init=has_init)
    run.execute("echo kept >> /log")
    if has_checkpoint:
        run.server.take_checkpoint()

    run.server.kill_executor()

    assert run.execute("cat /log") == (0, b"kept\n")
    assert run.list_events() == ["move" if has_checkpoint else "recovery"]


@pytest.mark.parametrize("auto_remove", [True, False])
@pytest.mark.parametrize(("has_init", "exit_code"), [(True, 143), (False, 137)])
def test_a_stopped_idle_container_has_dockers_exit_code(open_run, has_init, exit_code, auto_remove):
    container = open_run().start(Init=has_init, AutoRemove=auto_remove).container

    container.stop("", 10)

    assert container.exit_code == exit_code


def test_without_moves_a_kill_is_a_loss(open_run):
    run = open_run(allows_moves=False).start()

    run.server.kill_executor()

    assert run.execute("exit 0") is None
    assert run.list_events() == ["loss"]


# -- forwarded ports ---------------------------------------------------------------------------


@pytest.mark.parametrize("is_answered", [True, False], ids=["ended", "start unanswered"])
def test_a_call_that_has_reached_this_machine_is_not_repeated(run, is_answered):
    def connect(server, perform):
        result = perform()
        assert run.container.recovery.forbid_repeats(0)
        return result if is_answered else lose_response(server, server.kill_executor)

    run.server.take_checkpoint()
    run.disturb(connect)
    run.execute("echo asked >> /log")
    run.server.kill_executor()

    assert run.execute("exit 0") is None
    assert run.list_events() == ["loss"]
    assert "forwarded port" in run.read_records()[-1]["cause"]


def test_calls_after_the_next_checkpoint_are_repeated_again(run):
    run.execute("echo asked >> /log")
    run.container.recovery.forbid_repeats(0)
    run.server.take_checkpoint()
    run.execute("echo tested >> /log")

    run.server.kill_executor()

    assert run.execute("cat /log") == (0, b"asked\ntested\n")
    assert not run.container.recovery.forbid_repeats(0)  # a late connection of the lost sandbox


# -- records -----------------------------------------------------------------------------------


def stall(run, seconds, process_seconds=0.0, then=lambda: None):
    def fault(_server, perform):
        started: Process = perform()
        run.clock.advance(seconds)
        then()
        output = dataclasses.replace(started.first_output, seconds=process_seconds)
        return dataclasses.replace(started, first_output=output)

    run.disturb(fault)


@pytest.mark.parametrize(
    ("seconds", "process_seconds", "delays"),
    [(0.9, 0, []), (1.1, 0, [1.1]), (5, 4.5, []), (5, 3, [5])],
)
def test_a_call_that_takes_a_second_longer_than_its_process_is_recorded(
    run, seconds, process_seconds, delays
):
    stall(run, seconds, process_seconds)

    assert run.execute("echo right") == (0, b"right\n")
    assert [each["seconds"] for each in run.read_records()] == delays


@pytest.mark.parametrize(("process_seconds", "events"), [(1, ["loss"]), (5, [])])
def test_a_harnesss_timeout_is_a_loss_only_after_a_stall(run, process_seconds, events):
    harness = Harness(None)
    stall(run, 5, process_seconds, then=lambda: setattr(harness, "is_waiting", False))

    run.execute("exit 0", harness=harness)

    assert run.list_events() == events


def test_a_harness_that_reads_slowly_causes_no_record(run):
    has_read = threading.Event()

    def read_slowly(*_):
        run.clock.advance(5)
        has_read.set()

    def answer():
        has_read.wait()
        yield b"input"

    harness: Any = Harness(b"")
    harness.send = read_slowly
    harness.receive = answer

    run.execute("echo first; cat >> /log", b"", harness)

    assert run.read_records() == []


def test_an_unexpected_exception_is_a_loss(run):
    def fail(*_):
        raise KeyError("missing")

    run.disturb(fail)

    assert run.execute("exit 0") is None
    assert "KeyError" in run.read_records()[0]["cause"]
    assert run.recorder.conclude(0) == 69


@pytest.mark.parametrize("is_detached", [True, False])
def test_a_thread_that_cannot_start_is_a_loss(run, monkeypatch, is_detached):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)

    if is_detached:
        execution: Exec = run.engine.create_exec(run.container, {"Cmd": ["sleep", "1"]})
        with pytest.raises(Lost):
            execution.detach()
        assert execution.started.is_set()
    else:
        assert run.execute("cat >> /log", b"input") is None
    run.engine.close()

    assert run.list_events() == ["loss"]
    assert run.server.is_deleted


def test_a_timeout_of_gits_refresh_is_a_loss(run):
    run.disturb(lambda _server, perform: dataclasses.replace(perform(), git_timed_out=True))

    assert run.execute("exit 0") is None
    assert "git did not refresh" in run.read_records()[0]["cause"]


@pytest.mark.parametrize(("field", "names_memory"), [("memory", True), (None, False)])
def test_a_refusal_names_only_its_cause(open_run, field, names_memory):
    def refuse(*_):
        raise Invalid("The reason.", field=field)

    run = open_run()
    run.disturb(refuse)

    with pytest.raises(Lost):
        run.start()

    (record,) = run.read_records()
    assert (record["event"], "128 MiB" in record["cause"]) == ("refusal", names_memory)
