"""Through TLS the judicator's port keeps its meaning, and each node does what its certificate allows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from accord.clock import SystemClock
from accord.core.cluster.node_identity import Peer
from accord.core.lifecycle.status import Query
from accord.core.model.errors import Forbidden, Unavailable
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.result import Content, content
from accord.core.model.spec import Source
from accord.judicator.authorization import Permissions
from accord.judicator.service import JudicatorService
from accord.judicator.signing import StoreSigner
from accord.ports.nodes import Application
from accord.ports.reports import Held
from accord.ports.stub import JudicatorStub
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import secured
from accord.rpc.server import SMALL, STRANGERS, RpcServer, Security
from accord.tls.authority import Authority, serial_of
from accord.tls.credentials import Credentials, unknown
from tests.support.apps import judicator_apps
from tests.support.certified import DAY, Shifted, certified
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_parts import Machine, a_new
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.served import (
    PATIENCE,
    Scripted,
    a_report,
    closed,
    framed,
    raw,
    receive,
    remote,
    serving,
)
from tests.support.suites.judicator_suite import JudicatorSuite
from tests.support.wire import METHODS


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority.make(SystemClock().now())


class Secured:
    """A judicator over TLS."""

    def __init__(self, folder: Path, authority: Authority, clock: FakeClock) -> None:
        self.authority = authority
        self.folder = folder
        self.revoked: set[str] = set()
        self.time = Shifted()
        self.store, self.blobs = MemoryStore(clock), MemoryBlobs(clock)
        self.service = self.new_service(clock)
        self.credentials = certified(authority, folder, "judicator")
        permits = Permissions(self.service.served.channel, self.store, lambda: self.revoked)
        self.server = RpcServer(
            self.service.served,
            "127.0.0.1:0",
            self.time,
            security=Security(self.credentials.server, permits.channel_for),
        )

    def new_service(self, clock: FakeClock) -> JudicatorService:
        return JudicatorService(
            store=self.store,
            blobs=self.blobs,
            registry=MemoryRegistry(clock),
            clock=clock,
            ids=FakeIds(),
            signer=StoreSigner(self.store),
            apps=judicator_apps(),
            spool=self.folder / "uploads",
        )

    @contextmanager
    def node(self, role: str, name: str = "") -> Iterator[RemoteJudicator]:
        """As a node with a certificate calls it."""
        known = certified(self.authority, self.folder, role, name)
        with remote(self.server.address, dial=secured(known.client)) as client:
            yield client


@pytest.fixture
def served(tmp_path: Path, authority: Authority) -> Iterator[Secured]:
    made = Secured(tmp_path, authority, FakeClock())
    made.service.start()
    made.server.start()
    yield made
    made.service.stop()
    made.server.stop()


class TestThroughTls(JudicatorSuite):
    @pytest.fixture
    def clock(self) -> FakeClock:
        return FakeClock()

    @pytest.fixture
    def judicator(
        self, clock: FakeClock, tmp_path: Path, authority: Authority
    ) -> Iterator[RemoteJudicator]:
        made = Secured(tmp_path, authority, clock)
        made.service.start()
        made.server.start()
        with made.node("judicator") as client:
            yield client
        made.service.stop()
        made.server.stop()


# -- who is let in -------------------------------------------------------------------------


def test_plain_text_is_refused(served: Secured, caplog: pytest.LogCaptureFixture) -> None:
    with raw(served.server.address) as sock:
        sock.sendall(framed(b"x" * 100))
        with suppress(ConnectionError):
            while sock.recv(100):  # an alert, then the end
                pass
    with remote(served.server.address) as client, pytest.raises(Unavailable):
        client.ping()
    assert "no TLS of this cluster" in str([getattr(r, "why", "") for r in caplog.records])


def test_who_says_nothing_holds_up_nobody(served: Secured) -> None:
    with raw(served.server.address), raw(served.server.address), served.node("gateway") as client:
        assert client.ping().name


@pytest.mark.parametrize(
    ("made", "told"),
    [(-2 * DAY, "has expired"), (2 * DAY, "not valid yet")],
)
def test_a_judicator_whose_clock_is_far_off_is_told_from_a_stranger(
    served: Secured, tmp_path: Path, made: float, told: str
) -> None:
    now = SystemClock().now() + made
    off = certified(served.authority, tmp_path, "judicator", "off", now)
    served.credentials.install({served.credentials.node: off.node.read_bytes()})
    with served.node("executor", "e1") as client, pytest.raises(Unavailable, match=told) as found:
        client.ping()
    assert "Check the clocks" in found.value.message


def test_a_node_of_another_cluster_is_refused_and_knows_it(served: Secured, tmp_path: Path) -> None:
    other = certified(Authority.make(SystemClock().now()), tmp_path / "other", "executor")
    with (
        remote(served.server.address, dial=secured(other.client)) as client,
        pytest.raises(Unavailable, match="not a judicator of this node's cluster"),
    ):
        client.ping()
    mixed = certified(
        served.authority, tmp_path, "executor"
    )  # it trusts us, and we do not trust it
    mixed.install({mixed.node: other.node.read_bytes()})
    with (
        remote(served.server.address, dial=secured(mixed.client)) as client,
        pytest.raises(Unavailable, match="refuses this node's certificate"),
    ):
        client.ping()


def test_a_certificate_that_has_expired_is_refused(served: Secured, tmp_path: Path) -> None:
    late = certified(served.authority, tmp_path, "executor", "late", SystemClock().now() - 2 * DAY)
    with (
        remote(served.server.address, dial=secured(late.client)) as client,
        pytest.raises(Unavailable, match="certificate expired"),
    ):
        client.ping()


def test_an_executor_cannot_pose_as_a_judicator(served: Secured, tmp_path: Path) -> None:
    posing = certified(served.authority, tmp_path, "executor", "posing")
    served.credentials.install({served.credentials.node: posing.node.read_bytes()})
    with served.node("gateway") as client, pytest.raises(Unavailable, match="not a judicator of"):
        client.ping()


def test_without_a_certificate_one_may_only_ask_for_one(served: Secured) -> None:
    with remote(served.server.address, dial=secured(unknown)) as client:
        with pytest.raises(Forbidden, match="accord token create --node"):
            client.executors()
        with pytest.raises(Forbidden, match="needs a token to join"):
            client.certify(Application(role="executor", name="e1", request=b""))
        with pytest.raises(Unavailable):
            client.write_blob("u", 0, b"x" * (SMALL + 1))
        assert served.blobs.size(content(b"x").digest) is None


def test_a_new_certificate_is_used_from_the_next_connection_on(served: Secured) -> None:
    def shown() -> int:
        with served.node("gateway", "g") as client:
            client.ping()
        sock = secured(certified(served.authority, served.folder, "gateway").client).open(
            served.server.address, PATIENCE
        )
        with sock:
            return int(sock.getpeercert()["serialNumber"], 16)  # type: ignore[attr-defined]  # TLS

    before = shown()
    assert shown() == before
    new = certified(served.authority, served.folder / "new", "judicator")
    served.credentials.install({served.credentials.node: new.node.read_bytes()})
    assert shown() == int(serial_of(new.node.read_bytes()), 16) != before


def test_a_certificate_that_expires_ends_the_connections_that_were_made_by_it(
    served: Secured,
) -> None:
    with served.node("executor", "e1") as client:
        client.ping()
        served.time.ahead = 2 * DAY
        with pytest.raises(Unavailable, match="may not have been done"):
            client.commit_blob("u")  # which is not sent again by itself


def test_a_node_that_has_renewed_its_certificate_does_not_notice_the_end_of_the_former(
    served: Secured,
) -> None:
    known = certified(served.authority, served.folder, "gateway")
    dial = secured(known.client, lambda: known.version)
    with remote(served.server.address, dial=dial) as client:
        client.ping()
        certified(served.authority, served.folder, "gateway", lifetime=9 * DAY)
        served.time.ahead = 2 * DAY
        assert client.add([a_new()])


@pytest.mark.parametrize(("first", "calls"), [(2.0, 1), (3 * PATIENCE, STRANGERS)])
def test_who_has_no_certificate_cannot_keep_a_connection(
    authority: Authority, tmp_path: Path, first: float, calls: int
) -> None:
    service = Scripted(authority=lambda: b"x")
    security = Security(
        certified(authority, tmp_path, "judicator").server, lambda _: service.served.channel
    )
    with (
        serving(service, security=security, first=first) as server,
        secured(unknown).open(server.address, PATIENCE) as stranger,
    ):
        for _ in range(calls):
            stranger.sendall(framed(METHODS["authority"].request(1, [])))
            receive(stranger)
        assert closed(stranger)


# -- what each may do ----------------------------------------------------------------------


def test_an_executor_speaks_for_itself_alone(served: Secured) -> None:
    task = served.service.add([a_new()])[0]
    with served.node("executor", "e1") as first, served.node("executor", "e2") as second:
        honest, forger = Machine(first, "e1", "s1"), Machine(second, "e1", "s1")
        honest.hello()
        (run,) = honest.take()
        with pytest.raises(Forbidden, match="e2 cannot report for e1"):
            forger.finish(run)
        assert served.service.get(task.id).task.replicas[0].result is None
        honest.finish(run)
        assert served.service.get(task.id).task.replicas[0].result


def test_a_replica_of_another_s_is_not_taken_from_it(served: Secured) -> None:
    task = served.service.add([a_new()])[0]
    with served.node("executor", "e1") as first, served.node("executor", "e2") as second:
        honest, liar = Machine(first, "e1", "s1"), Machine(second, "e2", "s2")
        honest.hello()
        liar.hello()
        (run,) = honest.take()
        named = Held(
            task=run.task.id, number=run.number, registration=run.registration, phase=Phase.JUDGING
        )
        liar.report(poll=False, progress=(named,))
        assert served.service.get(task.id).phases == {}
        honest.report(poll=False, progress=(named,))
        assert served.service.get(task.id).phases == {run.number: Phase.JUDGING}
        liar.finish(run)  # under its own name, with the number and registration of the other's
        assert served.service.get(task.id).task.replicas[0].result is None


def test_a_forged_report_does_not_count_as_the_executor_s_connection(
    authority: Authority, tmp_path: Path
) -> None:
    service, own = Scripted(), certified(authority, tmp_path, "judicator")
    security = Security(own.server, lambda _: service.served.channel)
    server = RpcServer(service.served, "127.0.0.1:0", SystemClock(), security=security)
    server.start()
    try:
        for name in ("e2", "e1"):
            known = certified(authority, tmp_path, "executor", name)
            with remote(server.address, dial=secured(known.client)) as client:
                client.report(a_report("e1"))
        service.wait_for(lambda: len(service.connections) == 2)
        assert [c[0] for c in service.connections] == ["opened", "closed"]  # of e1's own alone
    finally:
        server.stop()


def test_an_executor_reads_what_it_was_assigned_and_nothing_else(served: Secured) -> None:
    def put(data: bytes) -> Content:
        served.service.write_blob(data.hex()[:9], 0, data)
        digest, size = served.service.commit_blob(data.hex()[:9], "alice")
        return Content(digest=digest, size=size)

    inputs = [put(word * 20_000) for word in (b"one", b"two")]
    for one in inputs:
        served.service.add([a_new(source=Source(files={"a": one}))])
    with served.node("executor", "e1") as first, served.node("executor", "e2") as second:
        machine = Machine(first, "e1", "s1")
        machine.hello()
        (run,) = machine.take()
        assigned = run.task.spec.source.files["a"].digest  # type: ignore[union-attr]
        other = next(one.digest for one in inputs if one.digest != assigned)
        assert first.read_blob(assigned, 0, 3)
        assert first.blob_size(assigned) == 60_000
        for client, digest in ((first, other), (second, assigned), (second, other)):
            with pytest.raises(Forbidden, match="no task that needs"):
                client.read_blob(digest, 0, 3)
        # of another judicator it asks what this one has given it
        elsewhere = Permissions(served.service.served.channel, served.store, tuple).channel_for(
            Peer(role="executor", name="e1")
        )
        assert JudicatorStub(elsewhere).read_blob(assigned, 0, 3)
        with pytest.raises(Forbidden):
            JudicatorStub(elsewhere).read_blob(other, 0, 3)
        with pytest.raises(Forbidden, match="does not allow search"):
            first.search(Query())


def test_an_executor_reads_only_what_is_typed_into_its_own_programs(served: Secured) -> None:
    with served.node("executor", "e1") as own, served.node("executor", "e2") as other:
        (task,) = served.service.add([a_new(live_input=True)])
        served.service.write_input(task.id, -1, b"secret", False)
        machine = Machine(own)
        machine.hello()
        machine.take()
        assert own.read_input(task.id, 0, 0.0).data == b"secret"
        with pytest.raises(Forbidden, match="does not run this task"):
            other.read_input(task.id, 0, 0.0)


def test_a_revoked_node_is_refused_on_the_connection_that_it_has(served: Secured) -> None:
    with served.node("executor", "e1") as client:
        machine = Machine(client, "e1", "s1")
        machine.hello()
        known = Credentials(served.folder / "e1")
        served.revoked.add(serial_of(known.node.read_bytes()))
        with pytest.raises(Forbidden, match="was revoked"):
            machine.poll(vacant=1)


def test_an_answer_that_was_held_does_not_reach_a_node_that_was_revoked_meanwhile(
    served: Secured,
) -> None:
    revoked: set[str] = set()

    def follow(*_: object) -> str:
        revoked.add("0A")
        return "news"

    peer = Peer(role="gateway", name="g1", serial="0A")
    permits = Permissions(Scripted(follow=follow).served.channel, served.store, lambda: revoked)
    with pytest.raises(Forbidden, match="was revoked"):
        JudicatorStub(permits.channel_for(peer)).follow(TaskId("t"), "", 60.0)


def test_the_uploads_of_two_executors_never_mix(served: Secured) -> None:
    with served.node("executor", "e1") as one, served.node("executor", "e2") as other:
        one.write_blob("u", 0, b"of one")
        other.write_blob("u", 0, b"of the other")
        sizes = [client.commit_blob("u")[1] for client in (one, other)]
    assert sizes == [len(b"of one"), len(b"of the other")]
