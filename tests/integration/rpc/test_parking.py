"""A poll that waits without a thread is answered as one that has a thread, also through TLS."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import asdict

from accord.clock import SystemClock
from accord.core.model.errors import Forbidden, Superseded
from accord.core.model.ids import ExecutorName
from accord.judicator.state import long_poll
from accord.ports.reports import Orders, Parking, ServedPoll
from accord.rpc.methods import Declared
from accord.rpc.pool import secured
from accord.rpc.workers import DUE, Workers
from accord.tls.authority import Authority, serial_of
from tests.integration.rpc.test_tls import Secured
from tests.support.certified import certified
from tests.support.clock import FakeClock
from tests.support.judicator_parts import Machine, a_new
from tests.support.served import PATIENCE, a_report, closed, framed, receive
from tests.support.wire import METHODS

LONG = 50.0
"""Seconds that no test waits for."""


class Lot:
    """A judicator that parks every poll, and executors that speak to it on bare connections."""

    def __init__(self, folder: Path, stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock = FakeClock()
        self.served = Secured(folder, Authority.make(SystemClock().now()), self.clock)
        self.service = self.served.service
        self.serials: dict[str, str] = {}
        self._machines: dict[str, Machine] = {}
        self._stack = stack
        self._sequence = 100
        self._changed = threading.Condition()
        self._parked: set[int] = set()
        self._left: list[str] = []
        held = self.service.shared.polls
        monkeypatch.setattr(long_poll, "FEW", 0)
        monkeypatch.setattr(held, "wait", self._noting(held.wait, self._waited))
        monkeypatch.setattr(held, "leave", self._noting(held.leave, self._has_left))
        self.service.start()
        self.served.server.start()
        stack.callback(self.served.server.stop)
        stack.callback(self.service.stop)

    def _noting(self, call: Callable[..., Any], note: Callable[..., None]) -> Callable[..., Any]:
        def noted(poll: long_poll.Poll, *more: Any) -> Any:
            found = call(poll, *more)
            with self._changed:
                note(poll, found)
                self._changed.notify_all()
            return found

        return noted

    def _waited(self, poll: long_poll.Poll, found: bool | None) -> None:
        if found is None:
            self._parked.add(poll.reporter.sequences["poll"])

    def _has_left(self, poll: long_poll.Poll, _: None) -> None:
        self._left.append(poll.executor)

    def wait_until_left(self, name: str) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: name in self._left, PATIENCE)

    def connect(self, name: str) -> socket.socket:
        if name not in self._machines:
            self._machines[name] = Machine(self.service, name)
            self._machines[name].hello()
        known = certified(self.served.authority, self.served.folder, "executor", name)
        self.serials[name] = serial_of(known.node.read_bytes())
        return self._stack.enter_context(
            secured(known.client).open(self.served.server.address, PATIENCE)
        )

    def park(self, name: str, wait: float = LONG, on: socket.socket | None = None) -> socket.socket:
        """The connection of a poll, once that is parked."""
        sock = on or self.connect(name)
        self._sequence += 1
        registration = self._machines[name].info.registration
        poll = a_report(name, registration, poll=True, vacant=1, wait=wait, sequence=self._sequence)
        sock.sendall(framed(METHODS["report"].request(1, [poll])))
        with self._changed:
            assert self._changed.wait_for(lambda: self._sequence in self._parked, PATIENCE)
        return sock


def orders(sock: socket.socket) -> Orders:
    found: Orders = METHODS["report"].response(receive(sock), 1)
    return found


@pytest.fixture
def lot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Lot]:
    with ExitStack() as stack:
        yield Lot(tmp_path, stack, monkeypatch)


def test_parked_polls_have_no_thread_and_each_gets_work(lot: Lot) -> None:
    before = threading.active_count()
    socks = [lot.park(f"e{number}") for number in range(40)]
    assert threading.active_count() < before + 20
    tasks = lot.service.add([a_new() for _ in socks])
    assert {orders(sock).assign[0].task.id for sock in socks} == {task.id for task in tasks}


def test_it_is_answered_when_its_time_is_over_and_the_next_one_is_heard(lot: Lot) -> None:
    sock = lot.connect("e1")
    for _ in range(3):
        lot.park("e1", wait=1.0, on=sock)
        lot.clock.advance(1.0)
        assert orders(sock).assign == ()
    lot.park("e1", on=sock)
    lot.service.add([a_new()])
    assert orders(sock).assign
    for _ in range(50):
        sock.sendall(framed(METHODS["ping"].request(2, [])))
        assert receive(sock), "it is read at once again"


def test_the_time_for_which_it_lay_unread_counts_as_held(lot: Lot) -> None:
    """Else its executor would take the judicator for far away, and ask for too much."""
    lot.connect("e1")
    parking = Parking(None)
    parking.unread = 0.25
    poll = ServedPoll(**asdict(a_report(poll=True, wait=0.25)), parking=parking)
    assert lot.service.report(poll).held == 0.25


def test_a_call_that_was_sent_behind_it_is_answered_after_it(lot: Lot) -> None:
    sock = lot.park("e1")
    sock.sendall(framed(METHODS["ping"].request(2, [])))
    lot.service.add([a_new()])
    assert orders(sock).assign
    assert METHODS["ping"].response(receive(sock), 2).name


def test_a_newer_poll_ends_it(lot: Lot) -> None:
    older = lot.park("e1")
    lot.park("e1")
    with pytest.raises(Declared) as raised:
        orders(older)
    assert isinstance(raised.value.error, Superseded)


def test_one_whose_executor_hung_up_takes_no_work(lot: Lot) -> None:
    first, second = lot.park("e1"), lot.park("e2")
    first.close()
    lot.wait_until_left("e1")
    assert lot.service.shared.registrations.cut_off() == [ExecutorName("e1")]
    lot.service.add([a_new()])
    assert orders(second).assign


def test_the_work_of_one_that_was_revoked_meanwhile_goes_to_another(lot: Lot) -> None:
    first, second = lot.park("e1"), lot.park("e2")
    lot.served.revoked.add(lot.serials["e1"])
    lot.service.add([a_new()])
    with pytest.raises(Declared) as raised:
        orders(first)
    assert isinstance(raised.value.error, Forbidden)
    assert orders(second).assign


def test_it_is_answered_when_the_judicator_stops(lot: Lot) -> None:
    sock = lot.park("e1")
    lot.service.stop()
    lot.served.server.stop(grace=3 * PATIENCE)
    assert orders(sock).assign == ()
    assert closed(sock)


def test_it_does_not_keep_the_server_from_stopping(lot: Lot) -> None:
    sock = lot.park("e1")
    lot.served.server.stop(grace=0.0)
    assert closed(sock)
    lot.wait_until_left("e1")


def test_sockets_that_hold_up_their_threads_do_not_hold_up_the_rest_of_their_tick() -> None:
    together, passed = threading.Barrier(13), threading.Semaphore(0)

    def attend(_: int, events: int) -> None:
        assert events == DUE
        together.wait(PATIENCE)
        passed.release()

    workers = Workers(attend, SystemClock())
    try:
        for number in range(together.parties):
            workers.later(number, 0.0)
        assert all(passed.acquire(timeout=PATIENCE) for _ in range(together.parties))
    finally:
        workers.stop()
