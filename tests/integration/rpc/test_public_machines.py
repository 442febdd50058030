"""A stranger's machine at the judicator's port, with a real certificate: what it gets and cannot do."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from accord.clock import SystemClock
from accord.core.lifecycle.status import Query, Status
from accord.core.model.errors import AccordError, Forbidden, Invalid
from accord.core.model.ids import Digest, ExecutorName, UserName
from accord.core.model.result import Content, StepResult, content
from accord.core.model.spec import Redundancy, Secret, Source, Tests
from accord.core.model.task import Task
from accord.core.model.user import Space
from accord.judicator.authorization import Permissions
from accord.judicator.state import executor_sessions, storage_quota
from accord.ports.reports import Finished, Held, Report
from accord.ports.store import Chunk
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import secured
from accord.rpc.server import RpcServer, Security
from accord.tls.authority import make_authority
from tests.support.certified import certified
from tests.support.judicator_parts import Machine, a_new, a_result, a_step
from tests.support.judicator_world import World

HIDDEN = Tests(pack=Content(digest=Digest("0" * 64), size=1), number=1, points=1.0, problem="sum")
OWNERS = Redundancy(min_quorum=2, target_replicas=2, distinct="owner", adaptive=True)


class Lab(World):
    """A judicator's port, and machines that come to it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self._folder = folder
        self._authority = make_authority(folder / "authority", SystemClock().now())
        own = certified(self._authority, folder, "judicator")
        permits = Permissions(self.judicator.served.channel, self.store, tuple)
        security = Security(own.server, permits.channel_for)
        self.server = RpcServer(
            self.judicator.served, "127.0.0.1:0", SystemClock(), security=security
        )
        self.server.start()
        self.clients: list[RemoteJudicator] = []

    def client(self, name: str, owner: str = "") -> RemoteJudicator:
        known = certified(self._authority, self._folder, "executor", name, owner=owner)
        client = RemoteJudicator(lambda: [self.server.address], dial=secured(known.client))
        self.clients.append(client)
        return client

    def remote(self, name: str, owner: str = "", **about: Any) -> Machine:
        """An executor that has introduced itself, with whatever it says of itself."""
        machine = Machine(self.client(name, owner), name, **about)
        machine.hello()
        return machine

    def public(self, **changes: Any) -> Task:
        return self.add(public=True, redundancy=OWNERS, **changes)

    def stored(self, data: bytes) -> Content:
        """A blob that alice may name."""
        self.judicator.write_blob("alice/1", 0, data)
        digest, size = self.judicator.commit_blob("alice/1", UserName("alice"))
        return Content(digest=digest, size=size)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    made = Lab(tmp_path)
    yield made
    for client in made.clients:
        client.close()
    made.server.stop()


def test_it_gets_only_public_tasks_whatever_it_says_of_itself(lab: Lab) -> None:
    lab.add(name="private")
    task = lab.public(name="public")
    liar = Machine(lab.client("ada-pi", "ada"), "ada-pi", owner="lab", public=False)
    liar.hello()
    assert [given.task.id for given in liar.poll(vacant=9).assign] == [task.id]
    info = lab.executor("ada-pi").info
    assert (info.public, info.owner) == (True, "ada")


def test_results_count_when_two_owners_agree_and_two_machines_of_one_are_one_voice(
    lab: Lab,
) -> None:
    task = lab.public()
    first, second = lab.remote("ada-1", "ada"), lab.remote("ada-2", "ada")
    first.finish(*first.take())
    assert second.poll(vacant=9).assign == ()
    assert lab.status(task) is not Status.SUCCESS
    liar = lab.remote("eve-1", "eve")
    liar.finish(*liar.take(), end=a_result(b"wrong\n"))
    assert lab.status(task) is not Status.SUCCESS
    other = lab.remote("bob-1", "bob")
    other.finish(*other.take())
    found = lab.judicator.get(task.id)
    assert found.status is Status.SUCCESS
    winner = found.task.replica(found.task.canonical or 0)
    assert winner is not None
    assert winner.owner == "ada"


def test_a_machine_of_the_platform_needs_nobody_to_agree(lab: Lab) -> None:
    task, own = lab.public(), lab.remote("lab-1")
    own.finish(*own.take())
    assert lab.status(task) is Status.SUCCESS


@pytest.fixture
def private(lab: Lab) -> Task:
    """A task that runs on a machine of the platform."""
    source = Source(files={"main.py": lab.stored(b"secret" * 9999)})
    task = lab.add(source=source)
    lab.remote("lab-1").take()
    return task


def test_it_cannot_end_or_watch_a_task_that_it_did_not_get(lab: Lab, private: Task) -> None:
    liar = lab.remote("ada-pi", "ada")
    before = lab.judicator.get(private.id).task
    ends: list[dict[str, Any]] = [{"end": a_result()}, {"killed": True}, {"started": False}]
    for registration in ("s1", "other"):
        about: dict[str, Any] = {"task": private.id, "number": 0, "registration": registration}
        held = Held(**about)
        for end in ends:
            liar.report(poll=False, complete=(Finished(**about, **end),), progress=(held,))
        orders = liar.poll(vacant=9, holds=(held,))
        assert orders.assign == ()
    chunk = Chunk(task=private.id, number=0, stream="stdout", offset=0, data=b"lies")
    liar.report(poll=False, output=(chunk,))
    assert lab.judicator.get(private.id).task == before
    assert lab.judicator.follow(private.id, "", 0.0).chunks == ()


def test_it_cannot_speak_for_others_nor_ask_what_is_none_of_its_business(
    lab: Lab, private: Task
) -> None:
    client = lab.client("ada-pi", "ada")
    (name, blob), *_ = private.spec.source.files.items() if private.spec.source else [("", None)]
    assert name
    assert blob
    other = Report(executor=ExecutorName("lab-1"), registration="s1", sequence=9, poll=True)  # type: ignore[arg-type]
    asked: list[Callable[[], object]] = [
        lambda: client.report(other),
        lambda: client.read_blob(blob.digest, 0, 9),
        lambda: client.blob_size(blob.digest),
        lambda: client.get(private.id),
        lambda: client.search(Query()),
        lambda: client.cancel(private.id),
        lambda: client.certificate(private.id),
        lambda: client.executors(),
        lambda: client.tokens(),
        lambda: client.authenticate("0" * 64),
        lambda: client.environments(UserName("alice")),
        lambda: client.ping(),
    ]
    for ask in asked:
        with pytest.raises(Forbidden):
            ask()


def test_it_reads_the_files_of_its_own_task(lab: Lab) -> None:
    blob = lab.stored(b"data" * 9999)
    lab.public(source=Source(files={"main.py": blob}))
    machine, client = lab.remote("ada-pi", "ada"), lab.clients[-1]
    with pytest.raises(Forbidden):
        client.read_blob(blob.digest, 0, 4)
    machine.take()
    assert client.read_blob(blob.digest, 0, 4) == b"data"


def test_it_cannot_fill_the_disk(lab: Lab) -> None:
    lab.store.disk = Space(free=200 << 10, size=200 << 10)  # an eighth is room for one file
    first, second = lab.client("ada-1", "ada"), lab.client("ada-2", "ada")
    first.write_blob("a", 0, b"x" * 60)
    with pytest.raises(Forbidden, match="machines of ada have uploaded"):
        second.write_blob("b", 0, b"x" * 60)
    lab.client("bob-1", "bob").write_blob("c", 0, b"x" * 60)
    lab.clock.advance(86400)
    second.write_blob("b", 0, b"x" * 60)


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({"execute": a_step(env={"KEY": Secret(secret="hunter2")})}, "cannot have secrets"),
        (
            {
                "tests": Tests(
                    pack=Content(digest=Digest("0" * 64), size=1),
                    number=1,
                    points=1.0,
                    problem="sum",
                )
            },
            "strangers would see the tests",
        ),
        ({"redundancy": Redundancy()}, "results of two owners"),
        ({"redundancy": Redundancy(min_quorum=2, target_replicas=2)}, "results of two owners"),
    ],
)
def test_what_strangers_must_not_see_or_decide_cannot_be_public(
    lab: Lab, changes: dict[str, Any], told: str
) -> None:
    with pytest.raises((Invalid, AccordError), match=told):
        lab.judicator.add([a_new(public=True, **{"redundancy": OWNERS, **changes})])


def test_what_a_machine_uploads_does_not_count_as_stored_by_a_user(lab: Lab) -> None:
    client = lab.client("ada-pi", "ada")
    client.write_blob("1", 0, b"x" * 9999)
    digest, _ = client.commit_blob("1", "alice")
    assert lab.judicator.blob_size(digest) == 9999
    assert lab.judicator.blob_size(digest, "alice") is None


def test_the_machines_of_a_stranger_fit_into_the_list_of_all(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where they do not, no page with executors can be shown to anybody."""
    with pytest.raises(Invalid, match="at most 32 KiB"):
        lab.remote("ada-1", "ada", languages={str(n): "x" * 60_000 for n in range(9)})
    monkeypatch.setattr(executor_sessions, "MOST_MACHINES", 1)
    lab.remote("ada-1", "ada")
    lab.remote("ada-1", "ada")
    with pytest.raises(Forbidden, match="ada has 1 machines"):
        lab.remote("ada-2", "ada")
    lab.remote("bob-1", "bob")


def test_its_results_name_only_files_that_it_has_uploaded(lab: Lab) -> None:
    data = b"of somebody else" * 999
    end = a_result(execute=StepResult(exit_code=0, stdout=lab.stored(data)))
    lab.public(user=UserName("eve"))
    guessing, honest = lab.remote("eve-1", "eve"), lab.remote("bob-1", "bob")
    guessing.finish(*guessing.take(), end=end)
    assert lab.judicator.blob_size(content(data).digest, "eve") is None
    lab.clients[-1].write_blob("1", 0, data)
    digest, size = lab.clients[-1].commit_blob("1")
    honest.finish(*honest.take(), end=end)
    assert lab.judicator.blob_size(digest, "eve") == size


def test_the_uploads_of_a_stranger_leave_room_whatever_they_are_called(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MOST_UPLOADS", 2)
    monkeypatch.setattr(storage_quota, "MOST_OWN", 1)
    for name in ("ada-1", "ada-2"):
        lab.client(name, "ada").write_blob(f"{name}/1", 0, b"x")
    lab.client("lab-1").write_blob("1", 0, b"x")
