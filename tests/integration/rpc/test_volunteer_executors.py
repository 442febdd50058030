"""What a volunteer's executor with a valid certificate can and cannot do over RPC."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.errors import AccordError, Forbidden, Invalid
from accord.core.model.ids import Digest, ExecutorName, UserName
from accord.core.model.result import Content, StepResult, inline_content
from accord.core.model.spec import CasePackRef, Redundancy, Secret, Source
from accord.core.model.task import Task
from accord.core.model.user import DiskSpace
from accord.judicator.authorization import Authorizer
from accord.judicator.records import storage_quota
from accord.judicator.scheduler import registration
from accord.ports.reports import FinishedReplica, HeldReplica, Report
from accord.ports.store import Chunk
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import tls_dialer
from accord.rpc.server import RpcServer, ServerTls
from accord.system.clock import SystemClock
from accord.tls.authority import create_authority
from tests.support.builders import make_problem
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_step, make_task_request
from tests.support.tls_credentials import issue_credentials

TWO_OWNER_QUORUM = Redundancy(min_quorum=2, target_replicas=2, distinct="owner", adaptive=True)


class Lab(JudicatorHarness):
    """A judicator's TLS server, and executors that connect to it."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._folder = directory
        self._authority = create_authority(directory / "authority", SystemClock().now())
        own = issue_credentials(self._authority, directory, "judicator")
        permits = Authorizer(self.judicator.served.channel, self.store, tuple)
        security = ServerTls(own.server_context, permits.channel_for)
        self.server = RpcServer(
            self.judicator.served, "127.0.0.1:0", SystemClock(), security=security
        )
        self.server.start()
        self.clients: list[RemoteJudicator] = []

    def client(self, name: str, owner: str = "") -> RemoteJudicator:
        credentials = issue_credentials(
            self._authority, self._folder, "executor", name, owner=owner
        )
        client = RemoteJudicator(
            lambda: [self.server.address], dial=tls_dialer(credentials.client_context)
        )
        self.clients.append(client)
        return client

    def connect_executor(self, name: str, owner: str = "", **info: Any) -> FakeExecutor:
        """Register an executor that describes itself with ``info``."""
        machine = FakeExecutor(self.client(name, owner), name, **info)
        machine.hello()
        return machine

    def add_public_task(self, **changes: Any) -> Task:
        return self.add(public=True, redundancy=TWO_OWNER_QUORUM, **changes)

    def store_blob(self, data: bytes) -> Content:
        """Store a blob that alice may reference."""
        self.judicator.write_blob("alice/1", 0, data)
        digest, size = self.judicator.commit_blob("alice/1", UserName("alice"))
        return Content(digest=digest, size=size)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    lab = Lab(tmp_path)
    yield lab
    for client in lab.clients:
        client.close()
    lab.server.stop()


def test_volunteer_gets_only_public_tasks_whatever_it_claims(lab: Lab) -> None:
    lab.add(name="private")
    task = lab.add_public_task(name="public")
    liar = FakeExecutor(lab.client("ada-pi", "ada"), "ada-pi", owner="lab", public=False)
    liar.hello()
    assert [assignment.task.id for assignment in liar.poll(vacant=9).assign] == [task.id]
    info = lab.executor("ada-pi").info
    assert (info.public, info.owner) == (True, "ada")


def test_quorum_needs_two_distinct_owners(
    lab: Lab,
) -> None:
    task = lab.add_public_task()
    first, second = lab.connect_executor("ada-1", "ada"), lab.connect_executor("ada-2", "ada")
    first.finish(*first.take())
    assert second.poll(vacant=9).assign == ()
    assert lab.status(task) is not Status.SUCCESS
    liar = lab.connect_executor("eve-1", "eve")
    liar.finish(*liar.take(), end=make_result(b"wrong\n"))
    assert lab.status(task) is not Status.SUCCESS
    other = lab.connect_executor("bob-1", "bob")
    other.finish(*other.take())
    view = lab.judicator.get(task.id)
    assert view.status is Status.SUCCESS
    winner = view.task.replica(view.task.canonical or 0)
    assert winner is not None
    assert winner.owner == "ada"


def test_trusted_executor_needs_no_quorum(lab: Lab) -> None:
    task, own = lab.add_public_task(), lab.connect_executor("lab-1")
    own.finish(*own.take())
    assert lab.status(task) is Status.SUCCESS


@pytest.fixture
def private(lab: Lab) -> Task:
    """A task that is running on one of the cluster's own executors."""
    source = Source(files={"main.py": lab.store_blob(b"secret" * 9999)})
    task = lab.add(source=source)
    lab.connect_executor("lab-1").take()
    return task


def test_volunteer_cannot_finish_or_update_an_unassigned_task(lab: Lab, private: Task) -> None:
    liar = lab.connect_executor("ada-pi", "ada")
    before = lab.judicator.get(private.id).task
    ends: list[dict[str, Any]] = [{"end": make_result()}, {"killed": True}, {"started": False}]
    for registration_id in ("s1", "other"):
        replica_key: dict[str, Any] = {
            "task": private.id,
            "number": 0,
            "registration": registration_id,
        }
        held = HeldReplica(**replica_key)
        for end in ends:
            liar.report(finished=(FinishedReplica(**replica_key, **end),), progress=(held,))
        response = liar.poll(vacant=9, held_replicas=(held,))
        assert response.assign == ()
    chunk = Chunk(task=private.id, number=0, stream="stdout", offset=0, data=b"lies")
    liar.report(output=(chunk,))
    assert lab.judicator.get(private.id).task == before
    assert lab.judicator.follow(private.id, "", 0.0).chunks == ()


def test_volunteer_cannot_impersonate_or_make_privileged_calls(lab: Lab, private: Task) -> None:
    client = lab.client("ada-pi", "ada")
    (name, blob), *_ = private.spec.source.files.items() if private.spec.source else [("", None)]
    assert name
    assert blob
    other = Report(executor=ExecutorName("lab-1"), registration="s1", sequence=9)  # type: ignore[arg-type]

    calls: list[Callable[[], object]] = [
        lambda: client.report(other),
        lambda: client.read_blob(blob.digest, 0, 9),
        lambda: client.blob_size(blob.digest),
        lambda: client.get(private.id),
        lambda: client.search(TaskQuery()),
        lambda: client.cancel(private.id),
        lambda: client.executors(),
        lambda: client.tokens(),
        lambda: client.authenticate("0" * 64),
        lambda: client.environments(UserName("alice")),
        lambda: client.ping(),
    ]

    for call in calls:
        with pytest.raises(Forbidden):
            call()


def test_volunteer_reads_the_blobs_of_its_own_task(lab: Lab) -> None:
    blob = lab.store_blob(b"data" * 9999)
    lab.add_public_task(source=Source(files={"main.py": blob}))
    machine, client = lab.connect_executor("ada-pi", "ada"), lab.clients[-1]
    with pytest.raises(Forbidden):
        client.read_blob(blob.digest, 0, 4)
    machine.take()
    assert client.read_blob(blob.digest, 0, 4) == b"data"


def test_volunteer_cannot_fill_the_disk(lab: Lab) -> None:
    lab.store.disk = DiskSpace(free=200 << 10, size=200 << 10)  # an eighth fits one file
    first, second = lab.client("ada-1", "ada"), lab.client("ada-2", "ada")
    first.write_blob("a", 0, b"x" * 60)
    with pytest.raises(Forbidden, match="executors of ada have reached"):
        second.write_blob("b", 0, b"x" * 60)
    lab.client("bob-1", "bob").write_blob("c", 0, b"x" * 60)
    lab.clock.advance(86400)
    second.write_blob("b", 0, b"x" * 60)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"execute": make_step(env={"KEY": Secret(secret="hunter2")})}, "cannot have secrets"),
        (
            {
                "case_pack": CasePackRef(
                    content=Content(digest=Digest("0" * 64), size=1),
                    case_count=1,
                    points=1.0,
                ),
                "problem": make_problem(),
            },
            "volunteers would see the test cases",
        ),
        ({"redundancy": Redundancy()}, "results of two owners"),
        ({"redundancy": Redundancy(min_quorum=2, target_replicas=2)}, "results of two owners"),
    ],
)
def test_public_task_rejects_secrets_hidden_cases_and_weak_quorum(
    lab: Lab, changes: dict[str, Any], message: str
) -> None:
    with pytest.raises((Invalid, AccordError), match=message):
        lab.judicator.add(
            [make_task_request(public=True, **{"redundancy": TWO_OWNER_QUORUM, **changes})]
        )


def test_executor_upload_is_not_attributed_to_a_user(lab: Lab) -> None:
    client = lab.client("ada-pi", "ada")
    client.write_blob("1", 0, b"x" * 9999)
    digest, _ = client.commit_blob("1", "alice")
    assert lab.judicator.blob_size(digest) == 9999
    assert lab.judicator.blob_size_for(digest, "alice") is None


def test_groups_of_blobs_have_the_same_limits_as_single_ones(lab: Lab, private: Task) -> None:
    lab.store.disk = DiskSpace(free=200 << 10, size=200 << 10)  # an eighth fits one file
    client = lab.client("ada-pi", "ada")
    with pytest.raises(Forbidden, match="no task that needs this file"):
        client.read_blobs([content.digest for content in private.spec.contents])
    with pytest.raises(Forbidden, match="executors of ada have reached"):
        client.put_blobs([b"one", b"two"])

    client.put_blobs([b"one"], "alice")
    assert lab.judicator.blob_size_for(inline_content(b"one").digest, "alice") is None


def test_volunteer_executor_count_and_info_size_are_limited(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the executor list could grow too large to show to anyone."""
    with pytest.raises(Invalid, match="at most 32 KiB"):
        lab.connect_executor("ada-1", "ada", languages={str(n): "x" * 60_000 for n in range(9)})
    monkeypatch.setattr(registration, "MAX_EXECUTORS_PER_VOLUNTEER", 1)
    lab.connect_executor("ada-1", "ada")
    lab.connect_executor("ada-1", "ada")
    with pytest.raises(Forbidden, match="ada has reached the limit of 1 executors"):
        lab.connect_executor("ada-2", "ada")
    lab.connect_executor("bob-1", "bob")


def test_volunteer_result_may_reference_only_its_own_uploads(lab: Lab) -> None:
    data = b"of somebody else" * 999
    end = make_result(execute=StepResult(exit_code=0, stdout=lab.store_blob(data)))
    lab.add_public_task(user=UserName("eve"))
    guessing, honest = lab.connect_executor("eve-1", "eve"), lab.connect_executor("bob-1", "bob")
    guessing.finish(*guessing.take(), end=end)
    assert lab.judicator.blob_size_for(inline_content(data).digest, "eve") is None
    lab.clients[-1].write_blob("1", 0, data)
    digest, size = lab.clients[-1].commit_blob("1")
    honest.finish(*honest.take(), end=end)
    assert lab.judicator.blob_size_for(digest, "eve") is None, "it is not confirmed yet"
    witness = lab.connect_executor("ada-1", "ada")
    lab.clients[-1].write_blob("1", 0, data)
    lab.clients[-1].commit_blob("1")
    lab.pass_time(2)  # the backoff after the failure
    witness.finish(*witness.take(), end=end)
    assert lab.judicator.blob_size_for(digest, "eve") == size


def test_volunteer_uploads_cannot_exhaust_upload_slots(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MAX_OPEN_UPLOADS", 2)
    monkeypatch.setattr(storage_quota, "MAX_OPEN_UPLOADS_PER_OWNER", 1)
    for name in ("ada-1", "ada-2"):
        lab.client(name, "ada").write_blob(f"{name}/1", 0, b"x")
    lab.client("lab-1").write_blob("1", 0, b"x")
