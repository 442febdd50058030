"""RemoteJudicator matches responses to requests and retries only idempotent calls."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec
import pytest
from thriftpy2.thrift import TApplicationException

from accord.core.lifecycle.batch import BatchQuery, BatchSource, NewBatch
from accord.core.lifecycle.status import Status
from accord.core.model.errors import NotFound, NotLeader, NotSupported, TooLarge, Unavailable
from accord.core.model.ids import Digest, RegistrationId, TaskId, UserName
from accord.core.model.result import Result, Verdict, inline_content
from accord.ports.calls import TRY_NEXT_FIELD
from accord.ports.judicator import TaskView
from accord.ports.reports import FinishedReplica, HeldReplica, Report, ReportResponse
from accord.rpc.binary import EXCEPTION, ThriftReader
from accord.rpc.client import RemoteJudicator
from accord.rpc.server import RpcServer
from accord.system.clock import SystemClock
from tests.support.builders import make_new_task, make_task
from tests.support.rpc_helpers import (
    PING_RESPONSE,
    TIMEOUT_SECONDS,
    ScriptedHandler,
    frame,
    make_report,
    receive,
    remote_client,
    serving,
)
from tests.support.thrift_library import write
from tests.support.waiting import poll_until
from tests.support.wire import METHODS

ID = TaskId("0" * 26)
DIGEST = Digest("0" * 64)
A_BATCH = NewBatch(user=UserName("u"), source=BatchSource.LIST)
Responder = Callable[[socket.socket, bytes, int], None]


class Peer:
    """A raw server that reads each request and passes it to the test's responder."""

    def __init__(self, responder: Responder) -> None:
        self._responder = responder
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.requests: list[str] = []
        self.connections = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                sock, _ = self._listener.accept()
                self.connections += 1
                threading.Thread(target=self._serve, args=(sock,), daemon=True).start()

    def _serve(self, sock: socket.socket) -> None:
        with sock, contextlib.suppress(OSError):
            while True:
                header = ThriftReader(receive(sock)).header
                self.requests.append(header.name.rpartition(":")[2])
                self._responder(sock, header.name.encode(), header.sequence)


@contextlib.contextmanager
def peer(responder: Responder) -> Iterator[Peer]:
    server = Peer(responder)
    try:
        yield server
    finally:
        server.close()


def hang_up(sock: socket.socket, name: bytes, sequence: int) -> None:
    sock.shutdown(socket.SHUT_RDWR)


def reply_with_wrong_id(sock: socket.socket, name: bytes, sequence: int) -> None:
    sock.sendall(frame(METHODS["ping"].encode_response(sequence + 1, PING_RESPONSE)))


def never_reply(sock: socket.socket, name: bytes, sequence: int) -> None:
    pass


def reply_with_garbage(sock: socket.socket, name: bytes, sequence: int) -> None:
    sock.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")


def application_error_responder(kind: int) -> Responder:
    def responder(sock: socket.socket, name: bytes, sequence: int) -> None:
        error = TApplicationException(kind, "no")
        sock.sendall(frame(write(name.decode(), EXCEPTION, sequence, error)))

    return responder


def test_reset_fails_calls_in_flight():
    received = threading.Event()

    def silent(sock: socket.socket, name: bytes, sequence: int) -> None:
        received.set()

    failures: list[Unavailable] = []

    def call(client: RemoteJudicator) -> None:
        with pytest.raises(Unavailable) as caught:
            client.purge(ID)  # never retried automatically
        failures.append(caught.value)

    with (
        peer(silent) as judicator,
        remote_client(judicator.address, response_timeout=3 * TIMEOUT_SECONDS) as client,
    ):
        caller = threading.Thread(target=call, args=(client,))
        caller.start()
        assert received.wait(TIMEOUT_SECONDS)
        client.reset()
        caller.join(TIMEOUT_SECONDS)
        assert [error.fields["done"] for error in failures] == ["unknown"]


# -- responses -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "responder", [reply_with_wrong_id, reply_with_garbage, hang_up, application_error_responder(6)]
)
def test_invalid_response_closes_the_connection(responder):
    with peer(responder) as server, remote_client(server.address) as client:
        with pytest.raises(Unavailable) as raised:
            client.ping()
        assert server.address in str(raised.value.fields["tried"])
        assert server.connections == 2, "once more on a new connection, never on the same"


def test_unknown_method_is_reported_as_version_mismatch():
    with peer(application_error_responder(1)) as server, remote_client(server.address) as client:
        for _ in range(2):
            with pytest.raises(NotSupported):
                client.ping()
        assert server.connections == 1, "the connection is as good as before"


def test_a_declared_error_leaves_the_connection_open():
    def explain(id_: str) -> str:
        raise NotFound(id=id_)

    service = ScriptedHandler(explain=explain)
    with serving(service) as server, remote_client(server.address) as client:
        client.report(make_report())
        for _ in range(3):
            with pytest.raises(NotFound):
                client.explain(ID)
        client.report(make_report())
        assert service.connections == [("opened", "e1", "s1")]


def test_timeout_is_unavailable_and_not_retried_on_the_same_server():
    with peer(never_reply) as server, remote_client(server.address, response_timeout=0.1) as client:
        with pytest.raises(Unavailable):
            client.ping()
        assert poll_until(lambda: server.requests) == ["ping"]


def test_long_poll_timeout_is_its_wait_plus_the_call_timeout():
    late = threading.Event()

    def responder(sock: socket.socket, name: bytes, sequence: int) -> None:
        late.wait(0.5)
        sock.sendall(frame(METHODS["report"].encode_response(sequence, ReportResponse(sequence=1))))

    with peer(responder) as server, remote_client(server.address, response_timeout=0.2) as client:
        assert client.report(make_report(wait=TIMEOUT_SECONDS)) == ReportResponse(sequence=1)


# -- retries -------------------------------------------------------------------------------


def test_add_without_key_is_not_retried_and_reports_unknown_outcome():
    with peer(hang_up) as one, peer(hang_up) as two:
        with (
            remote_client(one.address, two.address) as client,
            pytest.raises(Unavailable) as raised,
        ):
            client.add([make_new_task(key="k"), make_new_task(key=None)])
        assert one.requests + two.requests == ["add"]
        assert raised.value.fields["done"] == "unknown"
        assert "may not have been done" in raised.value.message


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("retry_task", [ID]),
        ("purge", [ID]),
        ("submit", [make_new_task(key=None), 1.0]),
        ("charge_usage", ["ann", 1.0]),
        ("record_transfers", [[]]),
        ("commit_blob", ["upload", "", ""]),
        ("purge_batch", [ID]),
        ("create_batch", [A_BATCH]),
        ("extend_batch", [ID, -1, [make_new_task()], False]),
    ],
)
def test_non_idempotent_call_is_not_retried(name, arguments):
    with peer(hang_up) as server, remote_client(server.address) as client:
        with pytest.raises(Unavailable) as raised:
            getattr(client, name)(*arguments)
        assert len(server.requests) == 1
        assert raised.value.fields["done"] == "unknown"


def test_add_with_keys_is_retried_on_another_judicator():
    service = ScriptedHandler(add=lambda new: [make_task(key=t.key) for t in new])
    with peer(hang_up) as broken, serving(service) as server:
        with remote_client(broken.address, server.address) as client:
            (task,) = client.add([make_new_task(key="k")])
        assert (task.key, broken.requests) == ("k", ["add"])


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("get", [ID]),
        ("get", [ID, 1.0]),
        ("submit", [make_new_task(key="k"), 1.0]),
        ("cancel", [ID]),
        ("report", [make_report()]),
        ("write_blob", ["upload", 0, b"x"]),
        ("drain_executor", ["e1"]),
        ("create_batch", [msgspec.structs.replace(A_BATCH, key="k")]),
        ("extend_batch", [ID, 0, [make_new_task()], False]),
        ("extend_batch", [ID, -1, [], True]),
        ("batch", [ID]),
        ("batches", [BatchQuery()]),
        ("cancel_batch", [ID]),
        ("retry_batch", [ID]),
        ("results", [ID, "", 100]),
    ],
)
def test_idempotent_call_is_retried_once(name, arguments):
    with peer(hang_up) as server, remote_client(server.address) as client:
        with pytest.raises(Unavailable) as raised:
            getattr(client, name)(*arguments)
        assert len(server.requests) == 2
        assert "done" not in raised.value.fields


# -- addresses -----------------------------------------------------------------------------


CLOSED_ADDRESS = "127.0.0.1:1"
"""Not an ephemeral port, which another test could be given."""


@pytest.mark.parametrize("addresses", [[], [CLOSED_ADDRESS], ["127.0.0.1:x"], ["nonsense"]])
def test_no_listener_raises_unavailable(addresses):
    with remote_client(*addresses) as client, pytest.raises(Unavailable):
        client.ping()


def test_client_fails_over_to_the_next_address():
    lookups: list[int] = []
    with serving() as server:
        client = RemoteJudicator(lambda: lookups.append(1) or [CLOSED_ADDRESS, server.address])  # type: ignore[func-returns-value]  # it notes
        assert client.ping() == PING_RESPONSE
        assert client.ping() == PING_RESPONSE
        assert len(lookups) == 2, "addresses are asked for at each call"
        client.close()


def test_failed_addresses_are_reported_to_the_callback():
    failed: list[str] = []

    def raise_unavailable():
        raise Unavailable

    with serving() as server, serving(ScriptedHandler(counts=raise_unavailable)) as idle:
        order = [CLOSED_ADDRESS, idle.address, server.address]
        client = RemoteJudicator(lambda: order, on_failure=failed.append)
        with pytest.raises(Unavailable):
            client.counts()
        assert failed == [CLOSED_ADDRESS, idle.address]
        order.reverse()
        assert client.ping() == PING_RESPONSE
        client.close()


def test_the_leader_is_preferred_only_for_the_calls_that_need_it():
    view = TaskView(task=make_task(), status=Status.PENDING)
    received: list[str] = []

    def make_handler(role: str) -> ScriptedHandler:
        def answer(result: object, *_: object) -> object:
            received.append(role)
            return result

        return ScriptedHandler(
            get=partial(answer, view), cancel=partial(answer, view), read_blob=partial(answer, b"")
        )

    with (
        serving(make_handler("follower")) as follower,
        serving(make_handler("leader")) as leader,
        remote_client(
            follower.address,
            leader.address,
            on_failure=lambda _: None,
            leader=lambda: leader.address,
        ) as client,
    ):
        client.cancel(ID)
        client.get(ID, 1.0)
        assert received == ["leader"] * 2
        client.get(ID)
        client.read_blob(DIGEST, 0, 1)
        assert received[2:] == ["follower"] * 2
        leader.stop()
        client.cancel(ID)
        assert received[4:] == ["follower"]


@pytest.mark.parametrize("may_try_next", [True, False])
def test_a_refused_call_goes_to_the_next_judicator_only_if_that_is_safe(may_try_next):
    def refuse(*_: object) -> None:
        raise NotLeader(None, **{TRY_NEXT_FIELD: int(may_try_next)})

    purged: list[str] = []
    with (
        serving(ScriptedHandler(purge=refuse)) as first,
        serving(ScriptedHandler(purge=lambda id_, _actor: purged.append(id_))) as second,
        remote_client(first.address, second.address) as client,
        contextlib.nullcontext() if may_try_next else pytest.raises(Unavailable),
    ):
        client.purge(ID)
    assert purged == [ID] * may_try_next


def test_connections_outlast_a_change_of_judicator():
    def reply(sock, _name, sequence):
        sock.sendall(frame(METHODS["ping"].encode_response(sequence, PING_RESPONSE)))

    with peer(reply) as first, peer(reply) as second:
        order = [first.address, second.address]
        with contextlib.closing(RemoteJudicator(lambda: order, on_failure=pytest.fail)) as client:
            for _ in range(4):
                client.ping()
                order.reverse()
        assert (first.connections, second.connections) == (1, 1)


def test_upload_chunks_go_to_one_judicator():
    offsets: dict[str, list[int]] = {"a": [], "b": []}
    services = [
        ScriptedHandler(
            write_blob=lambda upload, offset, data, mine=mine: mine.append(offset),
            commit_blob=lambda upload, user, expected, mine=mine: mine.append(-1) or (DIGEST, 2),
        )
        for mine in offsets.values()
    ]
    with serving(services[0]) as first, serving(services[1]) as second:
        order = [first.address, second.address]
        client = RemoteJudicator(lambda: order, on_failure=lambda _: None)
        client.write_blob("u", 0, b"x")
        order.reverse()
        client.write_blob("u", 1, b"y")
        assert client.commit_blob("u") == (DIGEST, 2)
        client.write_blob("v", 0, b"x")
        assert offsets == {"a": [0, 1, -1], "b": [0]}
        client.close()


def test_restarted_judicator_is_reached_by_the_next_call():
    """The client detects that the idle connection is closed before sending on it."""
    restarted = ScriptedHandler(retry_task=lambda id_, _actor: make_task(retry_of=id_))
    with serving() as first, remote_client(first.address) as client:
        assert client.ping() == PING_RESPONSE
        first.stop()
        with serving(restarted, address=first.address):
            assert client.retry_task(ID).retry_of == ID


# -- connections ---------------------------------------------------------------------------


def run_concurrently(count: int, call: Callable[[], Any]) -> None:
    threads = [threading.Thread(target=call) for _ in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(TIMEOUT_SECONDS)
        assert not thread.is_alive()


def test_concurrent_callers_get_their_own_responses():
    service = ScriptedHandler(explain=lambda id_: f"about {id_}")
    wrong: list[str] = []
    with serving(service) as server, remote_client(server.address, max_idle=3) as client:
        numbers = iter(range(100))

        def call() -> None:
            id_ = TaskId(f"{next(numbers):026d}")
            for _ in range(50):
                if client.explain(id_) != f"about {id_}":
                    wrong.append(id_)

        run_concurrently(8, call)
    assert not wrong


def test_idle_connections_are_limited():
    barrier = threading.Barrier(10)

    def reply_together(sock: socket.socket, name: bytes, sequence: int) -> None:
        barrier.wait(TIMEOUT_SECONDS)
        sock.sendall(frame(METHODS["ping"].encode_response(sequence, PING_RESPONSE)))

    with peer(reply_together) as server, remote_client(server.address, max_idle=2) as client:
        run_concurrently(10, client.ping)
        run_concurrently(10, client.ping)
        assert server.connections == 10 + 8


def test_chunk_larger_than_a_frame_is_rejected_before_sending():
    with peer(never_reply) as server, remote_client(server.address) as client:
        with pytest.raises(TooLarge):
            client.write_blob("upload", 0, b"x" * (9 << 20))
        assert server.connections == 0


def run_script(script: str, address: str) -> None:
    completed = subprocess.run(
        [sys.executable, "-c", script, address],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert (completed.returncode, completed.stderr) == (0, ""), completed.stdout + completed.stderr


FORKED = """
import os, sys, warnings
warnings.filterwarnings("ignore", "This process .* is multi-threaded")  # which is the point
from accord.rpc.client import RemoteJudicator
from tests.support.rpc_helpers import make_report
client = RemoteJudicator(lambda: sys.argv[1:])
client.report(make_report("parent"))
for name in ("one", "two"):
    child = os.fork()
    if not child:
        for n in range(50):
            assert client.report(make_report(name, sequence=n)).sequence == n
        os._exit(0)
    for n in range(50):
        assert client.report(make_report("parent", sequence=n)).sequence == n
    assert os.waitpid(child, 0)[1] == 0
"""


def test_a_forked_child_opens_its_own_connection():
    service = ScriptedHandler()
    with serving(service) as server:
        run_script(FORKED, server.address)
        service.wait_for(lambda: len(service.connections) == 6)
    opened = [c[1] for c in service.connections if c[0] == "opened"]
    assert sorted(opened) == ["one", "parent", "two"], "each on a connection of its own"


GEVENT = """
from gevent import monkey
monkey.patch_all()
import sys, gevent
from accord.core.model.ids import TaskId
from accord.rpc.client import RemoteJudicator
client = RemoteJudicator(lambda: sys.argv[1:])
calls = [gevent.spawn(client.explain, TaskId(f"{n:026d}")) for n in range(60)]
gevent.joinall(calls, timeout=30, raise_error=True)
assert [c.value for c in calls] == [f"{n:026d}" for n in range(60)]
with gevent.Timeout(0.1, False):
    client.explain(TaskId("1" * 26))
assert client.explain(TaskId("2" * 26)) == "2" * 26
"""


def test_sixty_greenlets_wait_at_the_same_time():
    """The server responds only once all sixty have called, so sequential calls would hang."""
    barrier = threading.Barrier(60)
    count = iter(range(1000))
    never = threading.Event()

    def explain(id_: str) -> str:
        if next(count) < 60:
            barrier.wait(TIMEOUT_SECONDS)
        if id_ == "1" * 26:
            never.wait(TIMEOUT_SECONDS)
        return id_

    with serving(ScriptedHandler(explain=explain)) as server:
        run_script(GEVENT, server.address)
        never.set()


def test_a_report_with_too_many_results_is_split():
    """A restarted executor may have many results to deliver; here each has many output files."""
    output_files = {f"file {n}": inline_content(b"x") for n in range(4_000)}
    end = Result(verdict=Verdict.OK, output_files=output_files)
    complete = tuple(
        FinishedReplica(task=ID, number=n, registration=RegistrationId("s1"), end=end)
        for n in range(10)
    )
    delivered: list[Report] = []

    def report(report: Report) -> ReportResponse:
        delivered.append(report)
        return ReportResponse(
            sequence=5, acknowledged=tuple((f.task, f.number) for f in report.finished)
        )

    service = ScriptedHandler(report=report)
    with serving(service) as server, remote_client(server.address) as client:
        response = client.report(make_report(sequence=5, finished=complete))
    assert response.acknowledged == tuple((ID, n) for n in range(10))
    assert sum((r.finished for r in delivered), ()) == complete
    assert {r.sequence for r in delivered} == {5}


def test_a_list_of_held_replicas_is_not_split():
    holds = tuple(
        HeldReplica(task=ID, number=n, registration=RegistrationId("s1")) for n in range(20_000)
    )
    with serving() as server, remote_client(server.address) as client, pytest.raises(TooLarge):
        client.report(make_report(held_replicas=holds))


@pytest.mark.requires("ipv6")
def test_ipv6_addresses_are_understood():
    server = RpcServer(ScriptedHandler().served, "[::1]:0", SystemClock())
    server.start()
    with remote_client(server.address) as client:
        assert client.ping() == PING_RESPONSE
    server.stop()
