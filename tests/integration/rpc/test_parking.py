"""A parked long poll, which holds no thread, behaves like a threaded one, also over TLS."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from accord.clock import SystemClock
from accord.core.model.errors import Forbidden, Superseded
from accord.core.model.ids import ExecutorName
from accord.judicator.state import long_poll
from accord.ports.reports import ReportResponse
from accord.rpc.methods import JudicatorError
from accord.rpc.pool import tls_dialer
from accord.rpc.workers import WOKEN, WorkerPool
from accord.tls.authority import CertificateAuthority, serial_of
from tests.integration.rpc.test_tls import TlsJudicator
from tests.support.clock import FakeClock
from tests.support.judicator_helpers import FakeExecutor, make_task_request
from tests.support.rpc_helpers import TIMEOUT_SECONDS, frame, is_closed, make_report, receive
from tests.support.tls_credentials import issue_credentials
from tests.support.wire import METHODS

LONG_WAIT_SECONDS = 50.0
"""Longer than any test runs."""


class ParkingHarness:
    """A judicator, and executors that call it over raw connections."""

    def __init__(self, directory: Path, stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock = FakeClock()
        self.served = TlsJudicator(
            directory, CertificateAuthority.generate(SystemClock().now()), self.clock
        )
        self.service = self.served.service
        self.serials: dict[str, str] = {}
        self._machines: dict[str, FakeExecutor] = {}
        self._stack = stack
        self._sequence = 100
        self._changed = threading.Condition()
        self._parked: set[int] = set()
        self._left: list[str] = []
        held = self.service.context.polls
        monkeypatch.setattr(held, "wait", self._spy_on(held.wait, self._on_wait))
        monkeypatch.setattr(held, "unregister", self._spy_on(held.unregister, self._on_leave))
        self.service.start()
        self.served.server.start()
        stack.callback(self.served.server.stop)
        stack.callback(self.service.stop)

    def _spy_on(self, call: Callable[..., Any], record: Callable[..., None]) -> Callable[..., Any]:
        def noted(poll: long_poll.LongPoll, *extra: Any) -> Any:
            result = call(poll, *extra)
            with self._changed:
                record(poll, result)
                self._changed.notify_all()
            return result

        return noted

    def _on_wait(self, poll: long_poll.LongPoll, result: long_poll.WaitOutcome) -> None:
        if result is long_poll.WaitOutcome.PARKED:
            self._parked.add(poll.session.last_sequences["poll"])

    def _on_leave(self, poll: long_poll.LongPoll, _: None) -> None:
        self._left.append(poll.executor)

    def wait_until_left(self, name: str) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: name in self._left, TIMEOUT_SECONDS)

    def connect(self, name: str) -> socket.socket:
        if name not in self._machines:
            self._machines[name] = FakeExecutor(self.service, name)
            self._machines[name].hello()
        credentials = issue_credentials(
            self.served.authority, self.served.directory, "executor", name
        )
        self.serials[name] = serial_of(credentials.node_pem.read_bytes())
        return self._stack.enter_context(
            tls_dialer(credentials.client_context).open(self.served.server.address, TIMEOUT_SECONDS)
        )

    def park(
        self, name: str, wait: float = LONG_WAIT_SECONDS, on: socket.socket | None = None
    ) -> socket.socket:
        """Send a poll and return its connection once it is parked."""
        sock = on or self.connect(name)
        self._sequence += 1
        registration = self._machines[name].info.registration
        poll = make_report(
            name, registration, poll=True, vacant=1, wait=wait, sequence=self._sequence
        )
        sock.sendall(frame(METHODS["report"].encode_request(1, [poll])))
        with self._changed:
            assert self._changed.wait_for(lambda: self._sequence in self._parked, TIMEOUT_SECONDS)
        return sock


def read_response(sock: socket.socket) -> ReportResponse:
    response: ReportResponse = METHODS["report"].decode_response(receive(sock), 1)
    return response


@pytest.fixture
def parking_harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ParkingHarness]:
    with ExitStack() as stack:
        yield ParkingHarness(tmp_path, stack, monkeypatch)


def test_parked_polls_have_no_thread_and_each_gets_work(parking_harness: ParkingHarness) -> None:
    before = threading.active_count()
    socks = [parking_harness.park(f"e{number}") for number in range(40)]
    assert threading.active_count() < before + 20
    tasks = parking_harness.service.add([make_task_request() for _ in socks])
    assert {read_response(sock).assign[0].task.id for sock in socks} == {task.id for task in tasks}


def test_parked_poll_times_out_and_connection_stays_usable(parking_harness: ParkingHarness) -> None:
    sock = parking_harness.connect("e1")
    for _ in range(3):
        parking_harness.park("e1", wait=1.0, on=sock)
        parking_harness.clock.advance(1.5)
        response = read_response(sock)
        assert response.assign == ()
        assert response.held_seconds >= 1.0
    parking_harness.park("e1", on=sock)
    parking_harness.service.add([make_task_request()])
    assert read_response(sock).assign


def test_pipelined_call_is_served_after_the_parked_poll(parking_harness: ParkingHarness) -> None:
    sock = parking_harness.park("e1")
    sock.sendall(frame(METHODS["ping"].encode_request(2, [])))
    parking_harness.service.add([make_task_request()])
    assert read_response(sock).assign
    assert METHODS["ping"].decode_response(receive(sock), 2).name


def test_newer_poll_supersedes_a_parked_poll(parking_harness: ParkingHarness) -> None:
    older = parking_harness.park("e1")
    parking_harness.park("e1")
    with pytest.raises(JudicatorError) as raised:
        read_response(older)
    assert isinstance(raised.value.error, Superseded)


def test_disconnected_executor_gets_no_work(parking_harness: ParkingHarness) -> None:
    first, second = parking_harness.park("e1"), parking_harness.park("e2")
    first.close()
    parking_harness.wait_until_left("e1")
    assert parking_harness.service.context.sessions.disconnected_executors() == [ExecutorName("e1")]
    parking_harness.service.add([make_task_request()])
    assert read_response(second).assign


def test_work_skips_an_executor_revoked_while_parked(parking_harness: ParkingHarness) -> None:
    first, second = parking_harness.park("e1"), parking_harness.park("e2")
    parking_harness.served.revoked.add(parking_harness.serials["e1"])
    parking_harness.service.add([make_task_request()])
    with pytest.raises(JudicatorError) as raised:
        read_response(first)
    assert isinstance(raised.value.error, Forbidden)
    assert read_response(second).assign


def test_parked_poll_returns_when_the_judicator_stops(parking_harness: ParkingHarness) -> None:
    sock = parking_harness.park("e1")
    parking_harness.service.stop()
    parking_harness.served.server.stop(grace=3 * TIMEOUT_SECONDS)
    assert read_response(sock).assign == ()
    assert is_closed(sock)


def test_parked_poll_does_not_block_server_shutdown(parking_harness: ParkingHarness) -> None:
    sock = parking_harness.park("e1")
    parking_harness.served.server.stop(grace=0.0)
    assert is_closed(sock)
    parking_harness.wait_until_left("e1")


def test_blocked_handlers_do_not_delay_others_due_in_the_same_tick() -> None:
    barrier, passed = threading.Barrier(13), threading.Semaphore(0)

    def attend(_: int, events: int) -> None:
        assert events == WOKEN
        barrier.wait(TIMEOUT_SECONDS)
        passed.release()

    workers = WorkerPool(attend, SystemClock())
    try:
        for number in range(barrier.parties):
            workers.schedule(number, 0.0)
        assert all(passed.acquire(timeout=TIMEOUT_SECONDS) for _ in range(barrier.parties))
    finally:
        workers.stop()
