"""RPC works the same over TLS, and each node may do only what its certificate allows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from accord.core.cluster.node_identity import Peer
from accord.core.lifecycle.status import TaskQuery
from accord.core.model.errors import Forbidden, Unavailable
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import Source
from accord.judicator.authorization import Authorizer
from accord.judicator.service import JudicatorService
from accord.ports.nodes import CertificateRequest
from accord.ports.reports import HeldReplica
from accord.ports.stub import JudicatorStub
from accord.ports.tracing import TracedCall
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import tls_dialer
from accord.rpc.server import (
    MAX_ANONYMOUS_CALLS,
    MAX_DROP_WARNINGS_PER_MINUTE,
    SMALL_FRAME_BYTES,
    RpcServer,
    ServerTls,
)
from accord.rpc.tracing import ObservedPool
from accord.system.clock import SystemClock
from accord.tls.authority import CertificateAuthority, serial_of
from accord.tls.credentials import Credentials, unverified_client_context
from tests.support.apps import judicator_apps
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_helpers import FakeExecutor, make_task_request
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.rpc_helpers import (
    TIMEOUT_SECONDS,
    ScriptedHandler,
    frame,
    is_closed,
    make_report,
    raw_connection,
    receive,
    remote_client,
    serving,
)
from tests.support.suites.judicator_suite import JudicatorSuite
from tests.support.tls_credentials import DAY_SECONDS, OffsetClock, issue_credentials
from tests.support.waiting import poll_until
from tests.support.wire import METHODS


@pytest.fixture(scope="module")
def authority() -> CertificateAuthority:
    return CertificateAuthority.generate(SystemClock().now())


class TlsJudicator:
    """A judicator over TLS."""

    def __init__(self, directory: Path, authority: CertificateAuthority, clock: FakeClock) -> None:
        self.authority = authority
        self.directory = directory
        self.revoked: set[str] = set()
        self.time = OffsetClock()
        self.store, self.blobs = MemoryStore(clock), MemoryBlobs(clock)
        self.service = self.new_service(clock)
        self.credentials = issue_credentials(authority, directory, "judicator")
        permits = Authorizer(self.service.served.channel, self.store, lambda: self.revoked)
        self.server = RpcServer(
            self.service.served,
            "127.0.0.1:0",
            self.time,
            security=ServerTls(self.credentials.server_context, permits.channel_for),
        )

    def new_service(self, clock: FakeClock) -> JudicatorService:
        return JudicatorService(
            store=self.store,
            blobs=self.blobs,
            registry=MemoryRegistry(clock),
            clock=clock,
            ids=FakeIds(),
            apps=judicator_apps(),
            spool=self.directory / "uploads",
        )

    @contextmanager
    def node(self, role: str, name: str = "") -> Iterator[RemoteJudicator]:
        """Connect as a node with a certificate for this role."""
        credentials = issue_credentials(self.authority, self.directory, role, name)
        with remote_client(
            self.server.address, dial=tls_dialer(credentials.client_context)
        ) as client:
            yield client


@pytest.fixture
def served(tmp_path: Path, authority: CertificateAuthority) -> Iterator[TlsJudicator]:
    secured_judicator = TlsJudicator(tmp_path, authority, FakeClock())
    secured_judicator.service.start()
    secured_judicator.server.start()
    yield secured_judicator
    secured_judicator.service.stop()
    secured_judicator.server.stop()


class TestThroughTls(JudicatorSuite):
    @pytest.fixture
    def clock(self) -> FakeClock:
        return FakeClock()

    @pytest.fixture
    def judicator(
        self,
        clock: FakeClock,
        tmp_path: Path,
        authority: CertificateAuthority,
    ) -> Iterator[RemoteJudicator]:
        secured_judicator = TlsJudicator(tmp_path, authority, clock)
        secured_judicator.service.start()
        secured_judicator.server.start()
        with secured_judicator.node("judicator") as client:
            yield client
        secured_judicator.service.stop()
        secured_judicator.server.stop()


# -- authentication ------------------------------------------------------------------------


def test_plain_text_is_refused(served: TlsJudicator, caplog: pytest.LogCaptureFixture) -> None:
    with raw_connection(served.server.address) as sock:
        sock.sendall(frame(b"x" * 100))
        with suppress(ConnectionError):
            while sock.recv(100):  # an alert, then the end
                pass
    with remote_client(served.server.address) as client, pytest.raises(Unavailable):
        client.ping()
    poll_until(  # the server logs after the client has seen the end
        lambda: any("the TLS handshake failed" in getattr(r, "reason", "") for r in caplog.records)
    )


def test_silent_connections_block_nobody(served: TlsJudicator) -> None:
    with (
        raw_connection(served.server.address),
        raw_connection(served.server.address),
        served.node("gateway") as client,
    ):
        assert client.ping().name


@pytest.mark.parametrize(
    ("issued_offset", "message"),
    [(-2 * DAY_SECONDS, "has expired"), (2 * DAY_SECONDS, "not valid yet")],
)
def test_clock_skew_is_distinguished_from_an_untrusted_certificate(
    served: TlsJudicator, tmp_path: Path, issued_offset: float, message: str
) -> None:
    now = SystemClock().now() + issued_offset
    off = issue_credentials(served.authority, tmp_path, "judicator", "off", now)
    served.credentials.install({served.credentials.node_pem: off.node_pem.read_bytes()})
    with (
        served.node("executor", "e1") as client,
        pytest.raises(Unavailable, match=message) as raised,
    ):
        client.ping()
    assert "Check the clocks" in raised.value.message


def test_node_of_another_cluster_is_rejected_with_a_reason(
    served: TlsJudicator, tmp_path: Path
) -> None:
    other = issue_credentials(
        CertificateAuthority.generate(SystemClock().now()), tmp_path / "other", "executor"
    )
    with (
        remote_client(served.server.address, dial=tls_dialer(other.client_context)) as client,
        pytest.raises(Unavailable, match="not a judicator of this node's cluster"),
    ):
        client.ping()
    # It trusts us, and we do not trust it.
    mixed = issue_credentials(served.authority, tmp_path, "executor")
    mixed.install({mixed.node_pem: other.node_pem.read_bytes()})
    with (
        remote_client(served.server.address, dial=tls_dialer(mixed.client_context)) as client,
        pytest.raises(Unavailable, match="refuses this node's certificate"),
    ):
        client.ping()


def test_a_certificate_that_has_expired_is_refused(served: TlsJudicator, tmp_path: Path) -> None:
    late = issue_credentials(
        served.authority, tmp_path, "executor", "late", SystemClock().now() - 2 * DAY_SECONDS
    )
    with (
        remote_client(served.server.address, dial=tls_dialer(late.client_context)) as client,
        pytest.raises(Unavailable, match="certificate expired"),
    ):
        client.ping()


def test_an_executor_cannot_pose_as_a_judicator(served: TlsJudicator, tmp_path: Path) -> None:
    posing = issue_credentials(served.authority, tmp_path, "executor", "posing")
    served.credentials.install({served.credentials.node_pem: posing.node_pem.read_bytes()})
    with served.node("gateway") as client, pytest.raises(Unavailable, match="not a judicator of"):
        client.ping()


def test_client_without_certificate_may_only_request_one(served: TlsJudicator) -> None:
    with remote_client(served.server.address, dial=tls_dialer(unverified_client_context)) as client:
        with pytest.raises(Forbidden, match="accord token create --node"):
            client.executors()
        with pytest.raises(Forbidden, match="needs a token to join"):
            client.issue_certificate(CertificateRequest(role="executor", name="e1", csr=b""))
        with pytest.raises(Unavailable):
            client.write_blob("u", 0, b"x" * (SMALL_FRAME_BYTES + 1))
        assert served.blobs.size(inline_content(b"x").digest) is None


def test_a_new_certificate_is_used_from_the_next_connection_on(served: TlsJudicator) -> None:
    def server_serial() -> int:
        with served.node("gateway", "g") as client:
            client.ping()
        sock = tls_dialer(
            issue_credentials(served.authority, served.directory, "gateway").client_context
        ).open(served.server.address, TIMEOUT_SECONDS)
        with sock:
            return int(sock.getpeercert()["serialNumber"], 16)  # type: ignore[attr-defined]  # TLS

    before = server_serial()
    assert server_serial() == before
    new = issue_credentials(served.authority, served.directory / "new", "judicator")
    served.credentials.install({served.credentials.node_pem: new.node_pem.read_bytes()})
    assert server_serial() == int(serial_of(new.node_pem.read_bytes()), 16) != before


def test_certificate_expiry_closes_its_connections(
    served: TlsJudicator,
) -> None:
    with served.node("executor", "e1") as client:
        client.ping()
        served.time.ahead = 2 * DAY_SECONDS
        with pytest.raises(Unavailable, match="may not have been done"):
            client.commit_blob("u")  # which is not sent again by itself


def test_renewed_node_is_unaffected_when_its_old_certificate_expires(
    served: TlsJudicator,
) -> None:
    credentials = issue_credentials(served.authority, served.directory, "gateway")
    dial = tls_dialer(credentials.client_context, lambda: credentials.version)
    with remote_client(served.server.address, dial=dial) as client:
        client.ping()
        issue_credentials(served.authority, served.directory, "gateway", lifetime=9 * DAY_SECONDS)
        served.time.ahead = 2 * DAY_SECONDS
        assert client.add([make_task_request()])


@pytest.mark.parametrize(("first", "calls"), [(2.0, 1), (3 * TIMEOUT_SECONDS, MAX_ANONYMOUS_CALLS)])
def test_client_without_certificate_cannot_keep_a_connection(
    authority: CertificateAuthority, tmp_path: Path, first: float, calls: int
) -> None:
    service = ScriptedHandler(authority=lambda: b"x")
    security = ServerTls(
        issue_credentials(authority, tmp_path, "judicator").server_context,
        lambda _: service.served.channel,
    )
    with (
        serving(service, security=security, unauthenticated_idle_timeout=first) as server,
        tls_dialer(unverified_client_context).open(server.address, TIMEOUT_SECONDS) as anonymous,
    ):
        for _ in range(calls):
            anonymous.sendall(frame(METHODS["authority"].encode_request(1, [])))
            receive(anonymous)
        assert is_closed(anonymous)


# -- authorization -------------------------------------------------------------------------


def test_executor_can_report_only_for_itself(served: TlsJudicator) -> None:
    task = served.service.add([make_task_request()])[0]
    with served.node("executor", "e1") as first, served.node("executor", "e2") as second:
        honest, forger = FakeExecutor(first, "e1", "s1"), FakeExecutor(second, "e1", "s1")
        honest.hello()
        (run,) = honest.take()
        with pytest.raises(Forbidden, match="e2 cannot report for e1"):
            forger.finish(run)
        assert served.service.get(task.id).task.replicas[0].result is None
        honest.finish(run)
        assert served.service.get(task.id).task.replicas[0].result


def test_executor_cannot_update_another_executors_replica(served: TlsJudicator) -> None:
    task = served.service.add([make_task_request()])[0]
    with served.node("executor", "e1") as first, served.node("executor", "e2") as second:
        honest, liar = FakeExecutor(first, "e1", "s1"), FakeExecutor(second, "e2", "s2")
        honest.hello()
        liar.hello()
        (run,) = honest.take()
        named = HeldReplica(
            task=run.task.id, number=run.number, registration=run.registration, phase=Phase.CHECKING
        )
        liar.report(progress=(named,))
        assert served.service.get(task.id).phases == {}
        honest.report(progress=(named,))
        assert served.service.get(task.id).phases == {run.number: Phase.CHECKING}
        liar.finish(run)  # under its own name, with the number and registration of the other's
        assert served.service.get(task.id).task.replicas[0].result is None


def test_a_forged_report_does_not_count_as_the_executor_s_connection(
    authority: CertificateAuthority, tmp_path: Path
) -> None:
    service, own = ScriptedHandler(), issue_credentials(authority, tmp_path, "judicator")
    security = ServerTls(own.server_context, lambda _: service.served.channel)
    server = RpcServer(service.served, "127.0.0.1:0", SystemClock(), security=security)
    server.start()
    try:
        for name in ("e2", "e1"):
            credentials = issue_credentials(authority, tmp_path, "executor", name)
            with remote_client(
                server.address, dial=tls_dialer(credentials.client_context)
            ) as client:
                client.report(make_report("e1"))
        service.wait_for(lambda: len(service.connections) == 2)
        assert [c[0] for c in service.connections] == ["opened", "closed"]  # of e1's own alone
    finally:
        server.stop()


def test_executor_reads_only_blobs_of_its_assignments(served: TlsJudicator) -> None:
    def put(data: bytes) -> Content:
        served.service.write_blob(data.hex()[:9], 0, data)
        digest, size = served.service.commit_blob(data.hex()[:9], "alice")
        return Content(digest=digest, size=size)

    inputs = [put(word * 20_000) for word in (b"one", b"two")]
    for blob in inputs:
        served.service.add([make_task_request(source=Source(files={"a": blob}))])
    with served.node("executor", "e1") as first, served.node("executor", "e2") as second:
        machine = FakeExecutor(first, "e1", "s1")
        machine.hello()
        (run,) = machine.take()
        assigned = run.task.spec.source.files["a"].digest  # type: ignore[union-attr]
        other = next(blob.digest for blob in inputs if blob.digest != assigned)

        assert first.read_blob(assigned, 0, 3)
        assert first.blob_size(assigned) == 60_000
        for client, digest in ((first, other), (second, assigned), (second, other)):
            with pytest.raises(Forbidden, match="no task that needs"):
                client.read_blob(digest, 0, 3)

        # Another judicator also serves what this one assigned.
        elsewhere = Authorizer(served.service.served.channel, served.store, tuple).channel_for(
            Peer(role="executor", name="e1")
        )
        assert JudicatorStub(elsewhere).read_blob(assigned, 0, 3)
        with pytest.raises(Forbidden):
            JudicatorStub(elsewhere).read_blob(other, 0, 3)

        with pytest.raises(Forbidden, match="does not allow search"):
            first.search(TaskQuery())


def test_executor_reads_only_live_input_of_its_own_tasks(served: TlsJudicator) -> None:
    with served.node("executor", "e1") as own, served.node("executor", "e2") as other:
        (task,) = served.service.add([make_task_request(live_input=True)])
        served.service.write_input(task.id, -1, b"secret", False)
        machine = FakeExecutor(own)
        machine.hello()
        machine.take()
        assert own.read_input(task.id, 0, 0.0).data == b"secret"
        with pytest.raises(Forbidden, match="does not run this task"):
            other.read_input(task.id, 0, 0.0)


def test_revoked_node_is_rejected_on_an_open_connection(served: TlsJudicator) -> None:
    with served.node("executor", "e1") as client:
        machine = FakeExecutor(client, "e1", "s1")
        machine.hello()
        credentials = Credentials(served.directory / "e1")
        served.revoked.add(serial_of(credentials.node_pem.read_bytes()))
        with pytest.raises(Forbidden, match="was revoked"):
            machine.poll(vacant=1)


def test_node_revoked_during_a_long_poll_gets_no_response(
    served: TlsJudicator,
) -> None:
    revoked: set[str] = set()

    def follow(*_: object) -> str:
        revoked.add("0A")
        return "news"

    peer = Peer(role="gateway", name="g1", serial="0A")
    permits = Authorizer(
        ScriptedHandler(follow=follow).served.channel, served.store, lambda: revoked
    )
    with pytest.raises(Forbidden, match="was revoked"):
        JudicatorStub(permits.channel_for(peer)).follow(TaskId("t"), "", 60.0)


def test_the_uploads_of_two_executors_never_mix(served: TlsJudicator) -> None:
    with served.node("executor", "e1") as one, served.node("executor", "e2") as other:
        one.write_blob("u", 0, b"of one")
        other.write_blob("u", 0, b"of the other")
        sizes = [client.commit_blob("u")[1] for client in (one, other)]
    assert sizes == [len(b"of one"), len(b"of the other")]


def test_only_gateways_and_judicators_get_tracebacks(served: TlsJudicator) -> None:
    calls: list[TracedCall] = []
    contexts = [
        issue_credentials(served.authority, served.directory, role).client_context
        for role in ("gateway", "executor")
    ]
    for context in (*contexts, unverified_client_context):
        pool = partial(ObservedPool, served.time, calls.append)
        with (
            remote_client(served.server.address, dial=tls_dialer(context), pool=pool) as client,
            pytest.raises(Forbidden),
        ):
            client.tokens()
    assert [bool(call.traceback) for call in calls] == [True, False, False]


def test_anonymous_connections_cannot_fill_the_log(
    served: TlsJudicator, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(MAX_DROP_WARNINGS_PER_MINUTE + 5):
        with raw_connection(served.server.address) as sock:
            sock.sendall(b"not a TLS handshake")
            assert sock.recv(1) in (b"", b"\x15")  # the end, or an alert
    poll_until(lambda: served.server._drop_log._skipped_count == 5)
    assert caplog.messages.count("A connection was dropped") <= MAX_DROP_WARNINGS_PER_MINUTE


def test_anonymous_connections_cannot_fill_the_port(served: TlsJudicator) -> None:
    served.server._max_connections = 2
    with (
        raw_connection(served.server.address),
        raw_connection(served.server.address),
        served.node("gateway") as client,
    ):
        assert client.ping().name
