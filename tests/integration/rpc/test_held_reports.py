"""A real judicator holds reports over TLS without a thread each, and ends them when it must."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from accord.core.model.errors import AccordError, Forbidden, Superseded, Unavailable
from accord.core.model.ids import ExecutorName
from accord.judicator.scheduler.sessions import Session
from accord.ports.reports import ReportResponse
from accord.rpc.methods import JudicatorError
from accord.rpc.pool import tls_dialer
from accord.rpc.workers import WOKEN, WorkerPool
from accord.system.clock import SystemClock
from accord.tls.authority import CertificateAuthority, serial_of
from tests.integration.rpc.test_tls import TlsJudicator
from tests.support.clock import FakeClock
from tests.support.judicator_helpers import FakeExecutor, make_task_request
from tests.support.rpc_helpers import TIMEOUT_SECONDS, frame, is_closed, make_report, receive
from tests.support.tls_credentials import issue_credentials
from tests.support.waiting import poll_until
from tests.support.wire import METHODS

LONG_WAIT_SECONDS = 50.0
"""Longer than any test runs."""


class Harness:
    """A judicator, and executors that call it over raw connections."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.clock = FakeClock()
        self.served = TlsJudicator(
            directory, CertificateAuthority.generate(SystemClock().now()), self.clock
        )
        self.service = self.served.service
        self.serials: dict[str, str] = {}
        self._stack = stack
        self._sequence = 100
        self.service.start()
        self.served.server.start()
        stack.callback(self.served.server.stop)
        stack.callback(self.service.stop)

    def session(self, name: str) -> Session:
        scheduler = self.service.context.loop._scheduler
        assert scheduler is not None
        return scheduler.executors.sessions[ExecutorName(name)]

    def connect(self, name: str) -> socket.socket:
        FakeExecutor(self.service, name).hello(held_replicas=())
        credentials = issue_credentials(
            self.served.authority, self.served.directory, "executor", name
        )
        self.serials[name] = serial_of(credentials.node_pem.read_bytes())
        return self._stack.enter_context(
            tls_dialer(credentials.client_context).open(self.served.server.address, TIMEOUT_SECONDS)
        )

    def hold(
        self, name: str, wait: float = LONG_WAIT_SECONDS, on: socket.socket | None = None
    ) -> socket.socket:
        """Send a report that asks for work, and return its connection once the report is held."""
        sock = on or self.connect(name)
        self._sequence += 1
        report = make_report(name, vacant=1, wait=wait, sequence=self._sequence)
        sock.sendall(frame(METHODS["report"].encode_request(1, [report])))
        session = self.session(name)
        poll_until(lambda: (held := session.report) and held.sequence == report.sequence)
        return sock


def read_response(sock: socket.socket) -> ReportResponse:
    response: ReportResponse = METHODS["report"].decode_response(receive(sock), 1)
    return response


def read_error(sock: socket.socket) -> AccordError:
    with pytest.raises(JudicatorError) as raised:
        read_response(sock)
    return raised.value.error


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    with ExitStack() as stack:
        yield Harness(tmp_path, stack)


def test_held_reports_have_no_thread_and_each_gets_work(harness: Harness) -> None:
    before = threading.active_count()
    socks = [harness.hold(f"e{number}") for number in range(40)]
    assert threading.active_count() < before + 20
    tasks = harness.service.add([make_task_request() for _ in socks])
    assert {read_response(sock).assign[0].task.id for sock in socks} == {task.id for task in tasks}


def test_held_report_times_out_and_connection_stays_usable(harness: Harness) -> None:
    sock = harness.connect("e1")
    for _ in range(3):
        harness.hold("e1", wait=1.0, on=sock)
        harness.clock.advance(1.5)
        response = read_response(sock)
        assert response.assign == ()
        assert response.held_seconds >= 1.0
    harness.hold("e1", on=sock)
    harness.service.add([make_task_request()])
    assert read_response(sock).assign


def test_a_later_call_overtakes_the_held_report(harness: Harness) -> None:
    sock = harness.hold("e1")
    sock.sendall(frame(METHODS["ping"].encode_request(2, [])))
    assert METHODS["ping"].decode_response(receive(sock), 2).name
    harness.service.add([make_task_request()])
    assert read_response(sock).assign


def test_newer_report_supersedes_the_held_one(harness: Harness) -> None:
    sock = harness.hold("e1")
    harness.hold("e1", on=sock)
    assert isinstance(read_error(sock), Superseded)


def test_disconnected_executor_gets_no_work(harness: Harness) -> None:
    first, second = harness.hold("e1"), harness.hold("e2")
    first.close()
    poll_until(lambda: harness.session("e1").broken_since is not None)
    harness.service.add([make_task_request()])
    assert read_response(second).assign


def test_executor_that_was_revoked_while_it_waited_sees_no_task(harness: Harness) -> None:
    sock = harness.hold("e1")
    harness.served.revoked.add(harness.serials["e1"])
    harness.service.add([make_task_request()])
    assert isinstance(read_error(sock), Forbidden)


def test_held_report_ends_when_the_judicator_stops(harness: Harness) -> None:
    sock = harness.hold("e1")
    harness.service.stop()
    harness.served.server.stop(grace=3 * TIMEOUT_SECONDS)
    assert isinstance(read_error(sock), Unavailable)
    assert is_closed(sock)


def test_held_report_does_not_block_server_shutdown(harness: Harness) -> None:
    sock = harness.hold("e1")
    harness.served.server.stop(grace=0.0)
    assert is_closed(sock)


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
