"""Whoever speaks Thrift speaks to a judicator: Apache's own library and compiler, every call.

Another version of the definition, newer or older, is understood both ways.
"""

from __future__ import annotations

import hashlib
import itertools
import math
import typing
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from msgspec import msgpack
from thrift.Thrift import TType

from accord.apps.autoscale.handler import PoolRecords
from accord.apps.autoscale.planner import PoolRecord
from accord.clock import SystemClock, SystemIds
from accord.config import Pool
from accord.core.cluster.join_token import JoinToken
from accord.core.model.errors import NameTaken
from accord.judicator.service import JudicatorService
from accord.judicator.signing import StoreSigner
from accord.ports.calls import Channel, RemoteCall
from accord.rpc.methods import Declared
from accord.stores.nodes import ClusterNodes, KeptEntries, NodeRecords
from accord.tls.authority import Authority, make_authority, new_key, request_for
from tests.support.apps import judicator_apps
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.port_values import values
from tests.support.served import serving
from tests.support.wire import METHODS, parse
from tests.system.clients.apache import (
    NEWER,
    OLDER,
    TODAY,
    Generated,
    connected,
    generated,
    passed_on,
)

CALLS = sorted(METHODS)
"""Every call that the definition has."""
TAKING = [name for name in CALLS if METHODS[name].call.method.__code__.co_argcount > 1]
"""Those that have arguments."""
NOBODY = "01ARZ3NDEKTSV4RRFFQ69G5FAV"
TASK = {
    "user": "alice",
    "name": "hello",
    "spec": {"execute": {"command": ["/bin/echo", "hello"], "limits": {}}},
}
"""A NewTask document, as somebody writes it who has read of it."""
LAB = Pool(name="lab", scaler="none", maximum=4)
_numbers = itertools.count()


class Refusing(Channel):
    """The real judicator, save that the method of that name refuses."""

    def __init__(self, real: JudicatorService) -> None:
        self._real = real
        self.refused = ""
        self.served = real.served._replace(channel=self)

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if call.name != self.refused:
            return self._real.channel.send(call, arguments)
        raise NameTaken("Take another.", executor="e1", whole=3, real=0.5)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """By which the cluster's nodes know each other."""
    return make_authority(tmp_path_factory.mktemp("authority"), SystemClock().now())


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[Refusing]:
    clock = SystemClock()
    store = MemoryStore(clock)
    assert PoolRecords(store, [LAB.name]).put(PoolRecord(pool=LAB), None)
    real = JudicatorService(
        store=store,
        blobs=MemoryBlobs(clock),
        registry=MemoryRegistry(clock),
        clock=clock,
        ids=SystemIds(),
        signer=StoreSigner(store),
        spool=tmp_path_factory.mktemp("uploads"),
        nodes=ClusterNodes(
            authority, NodeRecords(KeptEntries(store, clock), authority, clock), clock, 1.0
        ),
        apps=judicator_apps([LAB]),
    )
    real.start()
    yield Refusing(real)
    real.stop()


@pytest.fixture(scope="module")
def address(service: Refusing) -> Iterator[str]:
    with serving(service) as server:
        yield server.address


@pytest.fixture(scope="module")
def today(tmp_path_factory: pytest.TempPathFactory) -> Generated:
    """The code that the compiler makes of this definition."""
    return generated(TODAY, "apache_today", tmp_path_factory.mktemp("today"))


@pytest.fixture(scope="module")
def newer(tmp_path_factory: pytest.TempPathFactory) -> Generated:
    return generated(NEWER, "apache_newer", tmp_path_factory.mktemp("newer"))


@pytest.fixture(scope="module")
def older(tmp_path_factory: pytest.TempPathFactory) -> Generated:
    return generated(OLDER, "apache_older", tmp_path_factory.mktemp("older"))


@pytest.fixture(scope="module", params=["today", "newer"])
def made(request: pytest.FixtureRequest) -> Generated:
    """Whoever calls may know more than we do."""
    found: Generated = request.getfixturevalue(request.param)
    return found


@pytest.fixture
def client(made: Generated, address: str) -> Iterator[Any]:
    with connected(made, address) as found:
        yield found


# -- every call ----------------------------------------------------------------------------


class Examples:
    """An example of every call, by its name: it calls it, and checks what came back."""

    def __init__(self, client: Any, types: Any, authority: Authority) -> None:
        self.client = client
        self.types = types
        self._authority = authority

    def a_task(self) -> str:
        (task,) = self.client.add([msgpack.encode(TASK)])
        return str(msgpack.decode(task)["id"])

    def an_executor(self, **fields: Any) -> Any:
        """One that has said hello."""
        name = f"machine-{next(_numbers)}"
        info = self.types.ExecutorInfo(
            name=name, instance_key="k", registration="s", cores=2, slots=1, memory=8 << 30,
            isolation=self.types.Isolation(level="bwrap+cgv2"),
        )  # fmt: skip
        hello = self.types.Report(
            executor=name, registration="s", sequence=1, poll=False, hello=info
        )
        return self.client.report(hello), name

    def a_done_task(self) -> str:
        """One that says hello, run by whoever asks."""
        types = self.types
        self.a_task()
        _, name = self.an_executor()
        poll = types.Report(
            executor=name, registration="s", sequence=1, poll=True, vacant=1, wait=5.0
        )
        (given,) = self.client.report(poll).assign
        id_ = str(msgpack.decode(given.task)["id"])
        text = b"hello\n"
        stdout = types.Content(digest=hashlib.sha256(text).hexdigest(), size=6, data=text)
        step = types.StepResult(exit_code=0, wall_time=0.1, stdout=stdout)
        end = types.Finished(
            task=id_, number=given.number, registration=given.registration, started=True,
            result=types.Result(verdict=types.Verdict.OK, execute=step),
        )  # fmt: skip
        push = types.Report(executor=name, registration="s", sequence=2, poll=False, complete=[end])
        (stored,) = self.client.report(push).stored
        assert (stored.task, stored.number) == (id_, given.number)
        return id_

    def a_batch(self) -> str:
        batch = {"user": "alice", "source": "list", "name": "all"}
        return str(msgpack.decode(self.client.create_batch(msgpack.encode(batch)))["id"])

    def a_done_batch(self) -> str:
        id_ = self.a_batch()
        self.client.extend_batch(id_, -1, [], True)
        assert msgpack.decode(self.client.batch(id_, 20.0))["status"] == "done"
        return id_

    def ping(self) -> None:
        pong = self.client.ping()
        assert pong.now > 1.7e9
        assert isinstance(pong.leader, bool)

    def add(self) -> None:
        found = [msgpack.decode(t) for t in self.client.add([msgpack.encode(TASK)] * 2)]
        assert [task["name"] for task in found] == ["hello"] * 2

    def cancel(self) -> None:
        assert self.client.cancel(self.a_task()).status == self.types.Status.CANCELLED

    def retry_task(self) -> None:
        id_ = self.a_task()
        self.client.cancel(id_)
        assert msgpack.decode(self.client.retry_task(id_))["retry_of"] == id_

    def purge(self) -> None:
        id_ = self.a_task()
        self.client.cancel(id_)
        assert self.client.purge(id_) is None
        assert self.fault(self.client.get, id_, 0.0).code == "not_found"

    def search(self) -> None:
        id_ = self.a_task()
        page = msgpack.decode(self.client.search(msgpack.encode({"text": id_, "limit": 1})))
        assert [item["id"] for item in page["items"]] == [id_]

    def dead(self) -> None:
        assert msgpack.decode(self.client.dead("nobody")) == {"all": []}

    def put_environment(self) -> None:
        digest = self.a_blob(b"packages").digest
        self.client.allow_blob(digest, "ada")
        archive = {"digest": digest, "size": 8, "inline": None}
        document = msgpack.encode({"name": "sci", "archive": archive})
        assert self.client.put_environment("ada", document) is None

    def environments(self) -> None:
        self.put_environment()
        (found,) = msgpack.decode(self.client.environments("ada"))["all"]
        assert found["name"] == "sci"

    def delete_environment(self) -> None:
        self.put_environment()
        assert self.client.delete_environment("ada", "sci") is None

    def create_batch(self) -> None:
        assert len(self.a_batch()) == 26

    def extend_batch(self) -> None:
        task = msgpack.encode(TASK)
        found = msgpack.decode(self.client.extend_batch(self.a_batch(), 0, [task], True))
        assert found["total"] == 1

    def batch(self) -> None:
        id_ = self.a_batch()
        assert msgpack.decode(self.client.batch(id_, 0.0))["batch"]["id"] == id_

    def batches(self) -> None:
        id_ = self.a_batch()
        page = msgpack.decode(self.client.batches(msgpack.encode({"limit": 1000})))
        assert id_ in [item["batch"]["id"] for item in page["items"]]

    def cancel_batch(self) -> None:
        view = msgpack.decode(self.client.cancel_batch(self.a_batch()))
        assert view["status"] in ("cancelling", "cancelled")

    def retry_batch(self) -> None:
        id_ = self.a_done_batch()
        assert msgpack.decode(self.client.retry_batch(id_))["batch"]["id"] == id_

    def replace_tasks(self) -> None:
        id_ = self.a_batch()
        assert msgpack.decode(self.client.replace_tasks(id_, []))["batch"]["id"] == id_

    def purge_batch(self) -> None:
        id_ = self.a_done_batch()
        assert self.client.purge_batch(id_) is None
        assert self.fault(self.client.batch, id_, 0.0).code == "not_found"

    def results(self) -> None:
        id_ = self.a_batch()
        self.client.extend_batch(id_, 0, [msgpack.encode(TASK)], True)
        found = self.client.results(id_, "", 10)
        assert [b'"index":0' in line for line in found.lines] == [True]
        assert found.cursor is None

    def a_problem(self) -> str:
        """A problem of ann."""
        name = f"problem-{next(_numbers)}"
        blob = self.a_blob(name.encode())
        pack = {"digest": blob.digest, "size": blob.size}
        version = {
            "name": name, "number": 0, "owner": "ann", "created": 0.0, "groups": [],
            "tests": {"pack": pack, "number": 1, "points": 1.0},
        }  # fmt: skip
        stored = msgpack.decode(self.client.put_problem(msgpack.encode(version)))
        assert stored["number"] == 1
        return name

    def put_problem(self) -> None:
        assert self.a_problem()

    def problem(self) -> None:
        name = self.a_problem()
        assert msgpack.decode(self.client.problem(name, 0, "ann"))["name"] == name
        assert self.fault(self.client.problem, name, 0, "bob").code == "not_found"

    def problems(self) -> None:
        name = self.a_problem()
        page = msgpack.decode(self.client.problems(msgpack.encode({"text": name})))
        assert [item["name"] for item in page["items"]] == [name]

    def use_problem(self) -> None:
        assert msgpack.decode(self.client.use_problem(self.a_problem(), 1))["version"] == 1

    def delete_problem(self) -> None:
        name = self.a_problem()
        self.client.delete_problem(name)
        assert self.fault(self.client.problem, name, 0, "").code == "not_found"

    def scores(self) -> None:
        asked = msgpack.encode({"problems": [self.a_problem()]})
        assert msgpack.decode(self.client.scores(asked)) == {"items": []}

    def verdicts(self) -> None:
        assert msgpack.decode(self.client.verdicts([self.a_task()])) == {"items": {}}

    def rejudge(self) -> None:
        found = msgpack.decode(self.client.rejudge(self.a_problem(), "", "", ""))
        assert found == {"batch": None, "next": None}

    def storage(self) -> None:
        self.a_task()
        (own,) = msgpack.decode(self.client.storage("alice"))["users"]
        assert (own["user"], own["limit"] > 0) == ("alice", True)

    def courses(self) -> None:
        self.enrol()
        assert msgpack.decode(self.client.courses("ann"))["items"]

    def change_course(self) -> None:
        change = msgpack.encode({"title": "Algorithms"})
        assert msgpack.decode(self.client.change_course("algo", "tina", change))["owner"] == "tina"

    def delete_course(self) -> None:
        self.change_course()
        self.client.delete_course("algo")

    def enrol(self) -> None:
        found = msgpack.decode(self.client.enrol("algo", "tina", ["ann"], False))
        assert found["course"]["people"] == ["ann"]

    def counts(self) -> None:
        self.a_task()
        assert self.client.counts()[self.types.Status.PENDING] >= 1

    def figures(self) -> None:
        self.a_task()
        assert sum(self.client.figures().tasks.values()) >= 1

    def activity(self) -> None:
        assert msgpack.decode(self.client.activity(True))["now"] > 0

    def get(self) -> None:
        view = self.client.get(self.a_done_task(), 20.0)
        assert view.status == self.types.Status.SUCCESS
        assert msgpack.decode(view.task)["spec"]["execute"]["command"] == ["/bin/echo", "hello"]

    def certificate(self) -> None:
        id_ = self.a_done_task()
        assert id_.encode() in self.client.certificate(id_)

    def public_key(self) -> None:
        assert len(self.client.public_key()) == 32

    def explain(self) -> None:
        assert self.client.explain(self.a_task()).endswith(".")

    def follow(self) -> None:
        id_ = self.a_done_task()
        news = [self.client.follow(id_, "", 20.0)]
        while not news[-1].done:
            news.append(self.client.follow(id_, news[-1].cursor, 20.0))
        views = [piece.view for piece in news if piece.view]
        assert views[-1].status == self.types.Status.SUCCESS

    def a_talk(self) -> str:
        """A task that takes input while it runs, and has some."""
        spec = {**TASK["spec"], "live_input": True}  # type: ignore[dict-item]  # it is a dict
        (task,) = self.client.add([msgpack.encode({**TASK, "spec": spec})])
        id_ = str(msgpack.decode(task)["id"])
        assert self.client.write_input(id_, -1, b"hello", True) == 5
        return id_

    def write_input(self) -> None:
        assert self.client.write_input(self.a_talk(), 0, b"hello", True) == 5

    def read_input(self) -> None:
        id_ = self.a_talk()
        assert self.client.read_input(id_, 1, 0.0).data == b"ello"
        assert self.client.read_input(id_, 5, 0.0).ended

    def report(self) -> None:
        orders, _ = self.an_executor()
        assert (orders.sequence, orders.output_stored) == (1, True)

    def executors(self) -> None:
        _, name = self.an_executor()
        assert name in [executor.info.name for executor in self.client.executors()]

    def credit(self) -> None:
        assert isinstance(self.client.credit().users, dict)

    def steer(self) -> None:
        _, name = self.an_executor()
        assert self.client.steer(name, "drain").state == self.types.ExecutorState.DRAINING

    def judicators(self) -> None:
        assert [pong.version for pong in self.client.judicators()] == [self.client.ping().version]

    def servers(self) -> None:
        assert self.client.servers() == []  # there is nothing below this one

    def registered(self) -> None:
        here = [pong.name for pong in self.client.judicators()]
        assert [member.name for member in self.client.registered()] == here

    def authority(self) -> None:
        assert self.client.authority() == self._authority.certificates

    def certify(self) -> None:
        number = next(_numbers)
        token = self._authority.invite(
            JoinToken(
                id=number.to_bytes(8), judicators=("j1:7000",), role="executor",
                expires=int(SystemClock().now()) + 60,
            )
        )  # fmt: skip
        given = self.client.certify(
            self.types.Application(
                role="executor",
                name=f"machine-{number}",
                request=request_for(new_key()),
                token=token,
            )
        )
        assert b"BEGIN CERTIFICATE" in given.certificate
        assert (given.authority, given.keys) == (self._authority.certificates, None)

    def pools(self) -> None:
        (lab,) = msgpack.decode(self.client.pools())["all"]
        assert lab["pool"]["maximum"] == LAB.maximum

    def fix_pool(self) -> None:
        assert msgpack.decode(self.client.fix_pool(LAB.name, 3))["fixed"] == 3

    def a_token(self) -> Any:
        hash_ = hashlib.sha256(b"%d" % next(_numbers)).hexdigest()
        role = self.types.Role.READER
        token = self.types.Token(id=hash_[:9], user="alice", role=role, hash=hash_, created=1.0)
        self.client.put_token(token)
        return token

    def authenticate(self) -> None:
        token = self.a_token()
        assert self.client.authenticate(token.hash).token.user == "alice"
        assert self.client.authenticate("0" * 64).token is None

    def put_token(self) -> None:
        assert self.a_token().id

    def backlog(self) -> None:
        assert "all" in msgpack.decode(self.client.backlog())

    def accounts(self) -> None:
        assert msgpack.decode(self.client.accounts(self.a_token().user, 1))["users"]

    def set_quotas(self) -> None:
        self.client.set_quotas(msgpack.encode({"name": "heavy", "weight": 2.0}))

    def revoke_token(self) -> None:
        token = self.a_token()
        self.client.revoke_token(token.id)
        assert self.client.authenticate(token.hash).token is None

    def tokens(self) -> None:
        assert self.a_token().id in [token.id for token in self.client.tokens()]

    def a_blob(self, data: bytes) -> Any:
        name = f"upload {next(_numbers)}"
        self.client.write_blob(name, 0, data[:5])
        self.client.write_blob(name, 5, data[5:])
        return self.client.commit_blob(name, "ann", "")

    def write_blob(self) -> None:
        self.client.write_blob(f"upload {next(_numbers)}", 0, b"\xff\0")

    def commit_blob(self) -> None:
        data = bytes(range(256))
        blob = self.a_blob(data)
        assert (blob.digest, blob.size) == (hashlib.sha256(data).hexdigest(), 256)

    def read_blob(self) -> None:
        blob = self.a_blob(bytes(range(256)))
        assert self.client.read_blob(blob.digest, 250, 100) == bytes(range(250, 256))

    def blob_size(self) -> None:
        assert self.client.blob_size(self.a_blob(b"twelve bytes").digest, "").size == 12
        assert self.client.blob_size("0" * 64, "ann").size is None

    def upload_size(self) -> None:
        self.client.write_blob("unfinished", 0, b"abc")
        assert self.client.upload_size("unfinished") == 3

    def allow_blob(self) -> None:
        digest = self.a_blob(b"twelve bytes").digest
        assert self.client.allow_blob(digest, "bob").size == 12
        assert self.client.blob_size(digest, "bob").size == 12

    def fault(self, call: Callable[..., Any], *arguments: Any) -> Any:
        """The declared error that it raises."""
        with pytest.raises(self.types.Fault) as raised:
            call(*arguments)
        return raised.value


@pytest.mark.parametrize("name", CALLS)
def test_every_call_is_answered(name, client, made, authority):
    assert name in vars(Examples), f"call {name} in Examples, as Apache's client does"
    assert name in made.methods
    called = []
    real = getattr(client, name)

    def noted(*arguments):
        called.append(name)
        return real(*arguments)

    setattr(client, name, noted)
    getattr(Examples(client, made.types, authority), name)()
    assert called, f"the example of {name} does not call it"


@pytest.mark.parametrize("name", CALLS)
def test_every_call_may_raise_the_declared_error(
    name, client, made, service, authority, monkeypatch
):
    monkeypatch.setattr(service, "refused", name)
    examples = Examples(client, made.types, authority)
    fault = examples.fault(getattr(examples, name))
    assert (fault.code, fault.message) == ("name_taken", "Take another.")
    facts = {key: (fact.text, fact.whole, fact.real) for key, fact in fault.fields.items()}
    assert facts == {"executor": ("e1", None, None), "whole": (None, 3, None),
                     "real": (None, None, 0.5)}  # fmt: skip
    monkeypatch.setattr(service, "refused", "")
    assert client.ping().now, "the connection is as good as before"


# -- another version -----------------------------------------------------------------------


def _messages(name: str) -> st.SearchStrategy[tuple[str, str, bytes]]:
    """Any call by that name with its kind of struct, and any answer to it."""
    method = METHODS[name]
    hints = typing.get_type_hints(method.call.method)
    given_back = values(hints.pop("return"))
    return st.one_of(
        st.tuples(*map(values, hints.values())).map(lambda v: (name, "args", method.request(7, v))),
        given_back.map(lambda v: (name, "result", method.reply(7, v))),
    )


MESSAGES = st.one_of(*map(_messages, sorted(METHODS)))


def understood(name: str, kind: str, data: bytes) -> Any:
    """What our end makes of it."""
    if kind == "result":
        return METHODS[name].response(data, 7)
    request = parse(data)
    assert not request.refusal
    return request.arguments


@settings(max_examples=100, deadline=None, phases=[Phase.generate])
@given(sent=MESSAGES)
def test_what_a_newer_version_adds_is_passed_over(newer, sent):
    name, kind, message = sent
    theirs = passed_on(message, getattr(newer.service, f"{name}_{kind}")())
    assert len(theirs) >= len(message)
    assert understood(name, kind, theirs) == understood(name, kind, message)


@settings(max_examples=100, deadline=None, phases=[Phase.generate])
@given(sent=MESSAGES)
def test_an_older_version_that_knows_only_what_is_required_is_understood(older, sent):
    """It passes over the rest of what we send; what it sends means the same to both."""
    name, kind, message = sent
    struct = getattr(older.service, f"{name}_{kind}")
    theirs = passed_on(message, struct())
    found = understood(name, kind, theirs)
    method = METHODS[name]
    ours = method.reply(7, found) if kind == "result" else method.request(7, found)
    assert passed_on(ours, struct()) == theirs


def test_an_error_of_a_newer_version_is_understood(newer):
    message = METHODS["ping"].failure(7, NameTaken("Take another.", executor="e1"))
    theirs = passed_on(message, newer.service.ping_result())
    with pytest.raises(Declared) as raised:
        METHODS["ping"].response(theirs, 7)
    assert raised.value.error.fields == {"executor": "e1"}
    assert len(theirs) > len(message)


# -- hostile values ------------------------------------------------------------------------

TEXTS = st.sampled_from(
    ["", "\0", "../../etc/passwd", "x" * 70_000, "a b", "drain", "s", "0" * 64, NOBODY, "\u202e"]
) | st.text(max_size=9)
WHOLE = st.sampled_from([0, 1, -1, 7, 2**15, 2**31 - 1, -(2**31)])
LONG = WHOLE | st.sampled_from([2**63 - 1, -(2**63), 2**53 + 1])
REAL = st.sampled_from([0.0, -0.0, -1.0, 1e-9, math.nan, math.inf, -math.inf])
PLAIN = st.none() | st.booleans() | TEXTS | LONG | REAL | st.binary(max_size=9)
ANYTHING = st.recursive(
    PLAIN, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3)
)
DOCUMENTS: list[dict[str, Any]] = [
    {**TASK, "priority": 1, "labels": {"a": "b"}, "key": None},
    {"user": "alice", "source": "template", "template": TASK, "cushion": 5, "stays_open": False,
     "axes": [{"type": "values", "name": "n", "values": [1, 2]}]},
    {"text": "x", "limit": 5, "status": ["pending"], "cursor": None, "since": 0.0},
]  # fmt: skip


@st.composite
def documents(draw: st.DrawFn) -> bytes:
    """A document with something else in one place, or no document at all."""
    spoilt = msgpack.decode(msgpack.encode(draw(st.sampled_from(DOCUMENTS))))
    there = spoilt
    while True:
        name = draw(st.sampled_from([*sorted(there), "more"]))
        if not isinstance(there.get(name), dict) or draw(st.integers(0, 3)) == 0:
            there[name] = draw(ANYTHING)
            return msgpack.encode(spoilt)
        there = there[name]


def hostile(kind: int, about: Any) -> st.SearchStrategy[Any]:
    """Values of a type of Thrift's, as the generated code describes it, that nobody should send."""
    if kind == TType.STRUCT:
        fields = [spec for spec in about[0].thrift_spec if spec]
        names = {name: st.none() | hostile(kind, inner) for _, kind, name, inner, _ in fields}
        return st.builds(about[0], **names)
    if kind in (TType.LIST, TType.SET):
        return st.lists(hostile(about[0], about[1]), max_size=3)
    if kind == TType.MAP:
        entries = hostile(about[0], about[1]), hostile(about[2], about[3])
        return st.dictionaries(*entries, max_size=3)
    if kind == TType.STRING:
        return documents() | st.binary(max_size=99) if about == "BINARY" else TEXTS
    return {TType.BOOL: st.booleans(), TType.I32: WHOLE, TType.I64: LONG, TType.DOUBLE: REAL}[kind]


@settings(max_examples=150, deadline=None, phases=[Phase.generate])
@given(name=st.sampled_from(TAKING), data=st.data())
def test_hostile_values_are_taken_or_answered_by_a_declared_error(name, today, address, data):
    fields = [spec for spec in getattr(today.service, f"{name}_args").thrift_spec if spec]
    arguments = [data.draw(hostile(kind, about)) for _, kind, _, about, _ in fields]
    with connected(today, address) as client:
        codes = []
        try:
            getattr(client, name)(*arguments)
        except today.types.Fault as fault:
            codes = [fault.code]
        assert codes not in (["internal"], ["corrupt"])
        assert client.ping().now, "the connection is as good as before"
