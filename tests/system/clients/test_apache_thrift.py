"""Every judicator RPC works with Apache Thrift's own library and compiler. Newer and older versions of the
IDL are compatible in both directions.
"""

from __future__ import annotations

import hashlib
import itertools
import math
import typing
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from msgspec import msgpack
from thrift.Thrift import TType

from accord.apps.autoscale.handler import PoolHandler
from accord.apps.autoscale.planner import PoolRecord
from accord.apps.autoscale.settings import PoolSettings
from accord.apps.lti import judicator_extension as lti
from accord.apps.oidc import judicator_extension as oidc
from accord.apps.sign_in.settings import LtiSettings, OidcSettings, PlatformSettings
from accord.config import Settings
from accord.core.cluster.join_token import JoinToken
from accord.core.model.errors import NameTaken
from accord.judicator.service import JudicatorService
from accord.ports.calls import Channel, RemoteCall
from accord.rpc.methods import JudicatorError
from accord.stores.nodes import CertificateIssuer, NodeRecords, StoreExpiringMap
from accord.system.clock import SystemClock, SystemIds
from accord.tls.authority import (
    CertificateAuthority,
    create_authority,
    create_signing_request,
    generate_key,
)
from tests.support.apps import judicator_apps
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.port_values import values
from tests.support.rpc_helpers import serving
from tests.support.wire import METHODS, parse
from tests.system.clients.apache import (
    CURRENT_IDL,
    NEWER_IDL,
    OLDER_IDL,
    Generated,
    connect_client,
    generate_code,
    reencode,
)

CALLS = sorted(METHODS)
"""Every call that the definition has."""
CALLS_WITH_ARGUMENTS = [
    name for name in CALLS if METHODS[name].call.method.__code__.co_argcount > 1
]
UNKNOWN_ID = "01ARZ3NDEKTSV4RRFFQ69G5FAV"
TASK = {
    "user": "alice",
    "name": "hello",
    "spec": {"execute": {"command": ["/bin/echo", "hello"], "limits": {}}},
}
"""A NewTask document, as a third party would write it from the docs."""
LAB = PoolSettings(name="lab", scaler="none", maximum=4)
NOWHERE = "http://127.0.0.1:1"
SIGN_IN = Settings(
    apps=msgspec.to_builtins(
        {
            "oidc": OidcSettings(issuer=NOWHERE, client_id="accord"),
            "lti": LtiSettings(
                platforms=(
                    PlatformSettings(
                        issuer=NOWHERE,
                        client_id="accord",
                        deployments=("1",),
                        auth_url=NOWHERE,
                        token_url=NOWHERE,
                        keys_url=NOWHERE,
                    ),
                )
            ),
        }
    )
)
_numbers = itertools.count()


class FailingChannel(Channel):
    """The real judicator, except that the method named by ``refused`` raises an error."""

    def __init__(self, real: JudicatorService) -> None:
        self._real = real
        self.refused = ""
        self.served = msgspec.structs.replace(real.served, channel=self)

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if call.name != self.refused:
            return self._real.channel.send(call, arguments)
        raise NameTaken("Take another.", executor="e1", whole=3, real=0.5)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    """The certificate authority of the cluster's nodes."""
    return create_authority(tmp_path_factory.mktemp("authority"), SystemClock().now())


@pytest.fixture(scope="module")
def service(
    tmp_path_factory: pytest.TempPathFactory, authority: CertificateAuthority
) -> Iterator[FailingChannel]:
    clock = SystemClock()
    store = MemoryStore(clock)
    assert PoolHandler(store, [LAB.name]).replace_if_unchanged(PoolRecord(pool=LAB), None)
    real = JudicatorService(
        store=store,
        blobs=MemoryBlobs(clock),
        registry=MemoryRegistry(clock),
        clock=clock,
        ids=SystemIds(),
        spool=tmp_path_factory.mktemp("uploads"),
        nodes=CertificateIssuer(
            authority, NodeRecords(StoreExpiringMap(store, clock), authority, clock), clock, 1.0
        ),
        apps=[*judicator_apps([LAB]), *(partial(app.extend, SIGN_IN) for app in (oidc, lti))],
    )
    real.start()
    yield FailingChannel(real)
    real.stop()


@pytest.fixture(scope="module")
def address(service: FailingChannel) -> Iterator[str]:
    with serving(service) as server:
        yield server.address


@pytest.fixture(scope="module")
def current_code(tmp_path_factory: pytest.TempPathFactory) -> Generated:
    """The code generated from the current IDL."""
    return generate_code(CURRENT_IDL, "apache_today", tmp_path_factory.mktemp("today"))


@pytest.fixture(scope="module")
def newer(tmp_path_factory: pytest.TempPathFactory) -> Generated:
    return generate_code(NEWER_IDL, "apache_newer", tmp_path_factory.mktemp("newer"))


@pytest.fixture(scope="module")
def older(tmp_path_factory: pytest.TempPathFactory) -> Generated:
    return generate_code(OLDER_IDL, "apache_older", tmp_path_factory.mktemp("older"))


@pytest.fixture(scope="module", params=["current_code", "newer"])
def generated(request: pytest.FixtureRequest) -> Generated:
    """The generated code of the caller, which may be newer than the server."""
    code: Generated = request.getfixturevalue(request.param)
    return code


@pytest.fixture
def client(generated: Generated, address: str) -> Iterator[Any]:
    with connect_client(generated, address) as connection:
        yield connection


# -- every call ----------------------------------------------------------------------------


class Examples:
    """One method per RPC, named after it, that makes the call and checks the response."""

    def __init__(self, client: Any, types: Any, authority: CertificateAuthority) -> None:
        self.client = client
        self.types = types
        self._authority = authority

    def make_task(self) -> str:
        (task,) = self.client.add([msgpack.encode(TASK)])
        return str(msgpack.decode(task)["id"])

    def make_executor(self, **fields: Any) -> Any:
        """Register an executor. Return the response and its name."""
        name = f"machine-{next(_numbers)}"
        info = self.types.ExecutorInfo(
            name=name, instance_key="k", registration="s", cores=2, slots=1, memory=8 << 30,
            isolation=self.types.Isolation(level="bwrap+cgv2"),
        )  # fmt: skip
        hello = self.types.Report(executor=name, registration="s", sequence=1, hello=info)
        return self.client.report(hello), name

    def make_done_task(self) -> str:
        """Run a task that prints hello on a new executor, and return its id."""
        types = self.types
        self.make_task()
        _, name = self.make_executor()
        request = types.Report(
            executor=name, registration="s", sequence=2, held_replicas=[], vacant=1, wait=5.0
        )
        (assignment,) = self.client.report(request).assign
        task_id = str(msgpack.decode(assignment.task)["id"])
        text = b"hello\n"
        stdout = types.Content(digest=hashlib.sha256(text).hexdigest(), size=6, data=text)
        step = types.StepResult(exit_code=0, wall_time=0.1, stdout=stdout)
        end = types.FinishedReplica(
            task=task_id, number=assignment.number, registration=assignment.registration, started=True,
            result=types.Result(verdict=types.Verdict.OK, execute=step),
        )  # fmt: skip
        delivery = types.Report(executor=name, registration="s", sequence=3, finished=[end])
        (stored,) = self.client.report(delivery).acknowledged
        assert (stored.task, stored.number) == (task_id, assignment.number)
        return task_id

    def make_batch(self) -> str:
        batch = {"user": "alice", "source": "list", "name": "all"}
        return str(msgpack.decode(self.client.create_batch(msgpack.encode(batch)))["id"])

    def make_done_batch(self) -> str:
        id_ = self.make_batch()
        self.client.extend_batch(id_, -1, [], True)
        assert msgpack.decode(self.client.batch(id_, 20.0))["status"] == "done"
        return id_

    def ping(self) -> None:
        status = self.client.ping()
        assert status.now > 1.7e9
        assert isinstance(status.leader, bool)

    def add(self) -> None:
        response = [msgpack.decode(t) for t in self.client.add([msgpack.encode(TASK)] * 2)]
        assert [task["name"] for task in response] == ["hello"] * 2

    def submit(self) -> None:
        view = self.client.submit(msgpack.encode(TASK), 0.0)
        assert msgpack.decode(view.task)["name"] == "hello"

    def charge_usage(self) -> None:
        assert self.client.charge_usage("alice", 1.5) is None

    def record_transfers(self) -> None:
        progress = self.types.TransferProgress(executor="e1", name="a", size=5, end_offset=5)
        assert self.client.record_transfers([progress]) is None

    def cancel(self) -> None:
        assert self.client.cancel(self.make_task(), "").status == self.types.Status.CANCELLED

    def retry_task(self) -> None:
        id_ = self.make_task()
        self.client.cancel(id_, "")
        assert msgpack.decode(self.client.retry_task(id_, ""))["retry_of"] == id_

    def purge(self) -> None:
        id_ = self.make_task()
        self.client.cancel(id_, "")
        assert self.client.purge(id_, "") is None
        assert self.fault(self.client.get, id_, 0.0).code == "not_found"

    def search(self) -> None:
        id_ = self.make_task()
        page = msgpack.decode(self.client.search(msgpack.encode({"search": id_, "limit": 1})))
        assert [item["id"] for item in page["items"]] == [id_]

    def dead_letters(self) -> None:
        assert msgpack.decode(self.client.dead_letters("nobody")) == {"groups": []}

    def all_dead_letters(self) -> None:
        assert "groups" in msgpack.decode(self.client.all_dead_letters())

    def put_environment(self) -> None:
        digest = self.make_blob(b"packages").digest
        self.client.allow_blob(digest, "ada")
        archive = {"digest": digest, "size": 8, "inline": None}
        document = msgpack.encode({"name": "sci", "archive": archive})
        assert self.client.put_environment("ada", document) is None

    def put_toolchain(self) -> None:
        digest = self.make_blob(b"compiler").digest
        self.client.allow_blob(digest, "ada")
        layer = {"digest": digest, "size": 8, "inline": None}
        toolchain = {"name": "lua@5", "version": "5.4", "digest": digest, "layers": [layer]}
        assert self.client.put_toolchain("ada", msgpack.encode({"toolchain": toolchain})) is None

    def list_toolchains(self) -> None:
        self.put_toolchain()
        (installation,) = msgpack.decode(self.client.list_toolchains())["all"]
        assert installation["toolchain"]["name"] == "lua@5"

    def delete_toolchain(self) -> None:
        self.put_toolchain()
        assert self.client.delete_toolchain("lua@5") is None

    def environments(self) -> None:
        self.put_environment()
        (response,) = msgpack.decode(self.client.environments("ada"))["all"]
        assert response["name"] == "sci"

    def find_environments(self) -> None:
        self.put_environment()
        (response,) = msgpack.decode(self.client.find_environments("ada", "sci", ""))["all"]
        assert response["name"] == "sci"

    def delete_environment(self) -> None:
        self.put_environment()
        assert self.client.delete_environment("ada", "sci") is None

    def create_batch(self) -> None:
        assert len(self.make_batch()) == 26

    def extend_batch(self) -> None:
        task = msgpack.encode(TASK)
        response = msgpack.decode(self.client.extend_batch(self.make_batch(), 0, [task], True))
        assert response["total"] == 1

    def batch(self) -> None:
        id_ = self.make_batch()
        assert msgpack.decode(self.client.batch(id_, 0.0))["batch"]["id"] == id_

    def batches(self) -> None:
        id_ = self.make_batch()
        page = msgpack.decode(self.client.batches(msgpack.encode({"limit": 1000})))
        assert id_ in [item["batch"]["id"] for item in page["items"]]

    def cancel_batch(self) -> None:
        view = msgpack.decode(self.client.cancel_batch(self.make_batch(), ""))
        assert view["status"] in ("cancelling", "cancelled")

    def retry_batch(self) -> None:
        id_ = self.make_done_batch()
        assert msgpack.decode(self.client.retry_batch(id_))["batch"]["id"] == id_

    def replace_tasks(self) -> None:
        id_ = self.make_batch()
        assert msgpack.decode(self.client.replace_tasks(id_, []))["batch"]["id"] == id_

    def purge_batch(self) -> None:
        id_ = self.make_done_batch()
        assert self.client.purge_batch(id_, "") is None
        assert self.fault(self.client.batch, id_, 0.0).code == "not_found"

    def results(self) -> None:
        id_ = self.make_batch()
        self.client.extend_batch(id_, 0, [msgpack.encode(TASK)], True)
        response = self.client.results(id_, "", 10)
        assert [b'"index":0' in line for line in response.lines] == [True]
        assert response.cursor is None

    def finished_results(self) -> None:
        id_ = self.make_batch()
        self.client.extend_batch(id_, 0, [msgpack.encode(TASK)], True)
        assert not self.client.finished_results(id_, [0, 1], 0.0).lines

    def make_problem(self) -> str:
        """A problem of ann."""
        name = f"problem-{next(_numbers)}"
        blob = self.make_blob(name.encode())
        pack = {"digest": blob.digest, "size": blob.size}
        version = {
            "name": name, "number": 0, "owner": "ann", "created": 0.0, "groups": [],
            "case_pack": {"content": pack, "case_count": 1, "points": 1.0},
        }  # fmt: skip
        stored = msgpack.decode(self.client.put_problem(msgpack.encode(version)))
        assert stored["number"] == 1
        return name

    def put_problem(self) -> None:
        assert self.make_problem()

    def find_targets(self) -> None:
        name = self.make_problem()
        assert msgpack.decode(self.client.find_targets(name, "ann"))["items"][0]["key"] == name
        assert self.fault(self.client.find_targets, name, "bob").code == "not_found"

    def get_any_target(self) -> None:
        name = self.make_problem()
        assert msgpack.decode(self.client.get_any_target(name, "bob"))["key"] == name

    def get_any_problem(self) -> None:
        assert msgpack.decode(self.client.get_any_problem(self.make_problem(), 0))["number"] == 1

    def list_problems(self) -> None:
        query = msgpack.encode({"search": self.make_problem()})
        assert msgpack.decode(self.client.list_problems(query, "ann"))["items"]

    def list_all_problems(self) -> None:
        name = self.make_problem()
        page = msgpack.decode(self.client.list_all_problems(msgpack.encode({"search": name})))
        assert [item["name"] for item in page["items"]] == [name]

    def activate_version(self) -> None:
        assert msgpack.decode(self.client.activate_version(self.make_problem(), 1))["version"] == 1

    def delete_problem(self) -> None:
        name = self.make_problem()
        self.client.delete_problem(name)
        assert self.fault(self.client.get_any_problem, name, 0).code == "not_found"

    def scores(self) -> None:
        query = msgpack.encode({"problems": [self.make_problem()]})
        assert msgpack.decode(self.client.scores(query)) == {"items": []}

    def verdicts(self) -> None:
        assert msgpack.decode(self.client.verdicts([self.make_task()])) == {"items": {}}

    def student_verdicts(self) -> None:
        assert msgpack.decode(self.client.student_verdicts([self.make_task()])) == {"items": {}}

    def list_superseded_tasks(self) -> None:
        assert self.client.list_superseded_tasks([self.make_problem()], "alice") == []

    def find_duplicate(self) -> None:
        response = msgpack.decode(self.client.find_duplicate(self.make_problem(), "alice", "0"))
        assert response == {"duplicate": None, "latest": None}

    def rejudge(self) -> None:
        response = msgpack.decode(self.client.rejudge([self.make_problem()], "", "", ""))
        assert response == {"batch": None, "next": None, "expired": []}

    def storage(self) -> None:
        self.make_task()
        (own,) = msgpack.decode(self.client.storage("alice"))["users"]
        assert (own["user"], own["limit"] > 0) == ("alice", True)

    def all_storage(self) -> None:
        assert "users" in msgpack.decode(self.client.all_storage())

    def release_uploads(self) -> None:
        self.client.release_uploads("alice", ["0" * 64])

    def find_blobs(self) -> None:
        digest = self.make_blob(b"twelve bytes").digest
        assert self.client.find_blobs([digest, "0" * 64], "ann", True) == {digest: 12}

    def mark_evictable(self) -> None:
        assert self.client.mark_evictable("alice", [self.make_task()]) == []

    def report_held_request(self) -> None:
        assert self.client.report_held_request("alice", "HTTP 503") is None

    def list_courses(self) -> None:
        self.enroll()
        assert msgpack.decode(self.client.list_courses("ann"))["items"]

    def list_all_courses(self) -> None:
        self.enroll()
        assert msgpack.decode(self.client.list_all_courses())["items"]

    def change_course(self) -> None:
        change = msgpack.encode({"title": "Algorithms"})
        assert msgpack.decode(self.client.change_course("algo", "tina", change))["owner"] == "tina"

    def delete_course(self) -> None:
        self.change_course()
        self.client.delete_course("algo")

    def enroll(self) -> None:
        roster = msgpack.encode({"columns": ["ID"], "rows": {"ann": ["7"]}})
        course = msgpack.decode(self.client.enroll("algo", "tina", ["ann"], False, roster))
        assert course["course"]["students"] == ["ann"]

    def roster(self) -> None:
        self.enroll()
        assert msgpack.decode(self.client.roster("algo"))["rows"] == {"ann": ["7"]}

    def contest_board(self) -> None:
        change = msgpack.encode({"students": ["ann"], "contest": {"starts": 1.0, "ends": 2.0}})
        self.client.change_course("finals", "tina", change)
        assert msgpack.decode(self.client.contest_board("finals", "ann"))["rows"][0][1] == "ann"

    def jury_board(self) -> None:
        self.contest_board()
        assert msgpack.decode(self.client.jury_board("finals"))["rows"][0][1] == "ann"

    def make_assignment(self) -> tuple[str, str]:
        """A course of ann with the student eve and the assignment hw. Return its name and the key."""
        name = self.make_problem()
        self.client.change_course(name, "ann", msgpack.encode({"students": ["eve"]}))
        change = {"fields": ["closes"], "values": {"name": "hw", "problem": name, "closes": 5.0}}
        target = msgpack.decode(self.client.put_assignment(name, msgpack.encode(change)))
        assert target["rules"]["closes"] == 5
        return name, target["key"]

    def put_assignment(self) -> None:
        assert self.make_assignment()

    def list_assignments(self) -> None:
        assert msgpack.decode(self.client.list_assignments(self.make_assignment()[0], "eve"))[
            "items"
        ]

    def list_all_assignments(self) -> None:
        assert msgpack.decode(self.client.list_all_assignments(self.make_assignment()[0]))["items"]

    def list_problem_assignments(self) -> None:
        assert msgpack.decode(self.client.list_problem_assignments(self.make_assignment()[0]))[
            "items"
        ]

    def delete_assignment(self) -> None:
        self.client.delete_assignment(self.make_assignment()[0], "hw")

    def copy_course(self) -> None:
        name, _ = self.make_assignment()
        copy = msgpack.encode({"name": f"{name}-copy"})
        assert msgpack.decode(self.client.copy_course(name, "ann", copy))["assignments"]

    def set_members(self) -> None:
        members = msgpack.encode({"items": [{"user": "eve", "role": "assistant"}]})
        course = msgpack.decode(self.client.set_members(self.make_assignment()[0], members))
        assert course["assistants"] == ["eve"]

    def remove_members(self) -> None:
        course = msgpack.decode(self.client.remove_members(self.make_assignment()[0], ["eve"]))
        assert course["students"] == []

    def submissions(self) -> None:
        assert not msgpack.decode(self.client.submissions(self.make_problem()))["items"]

    def search_submissions(self) -> None:
        query = msgpack.encode({"problems": [self.make_problem()]})
        assert not msgpack.decode(self.client.search_submissions(query))["items"]

    def list_user_submissions(self) -> None:
        response = self.client.list_user_submissions(self.make_problem(), "ann")
        assert not msgpack.decode(response)["items"]

    def list_language_choices(self) -> None:
        assert "items" in msgpack.decode(self.client.list_language_choices(self.make_problem(), 1))

    def all_adjustments(self) -> None:
        assert not msgpack.decode(self.client.all_adjustments(self.make_problem()))["items"]

    def adjust(self) -> None:
        change = msgpack.encode({"fields": ["points"], "values": {"points": None}})
        assert not msgpack.decode(self.client.adjust(self.make_assignment()[1], "eve", change)).get(
            "points"
        )

    def counts(self) -> None:
        self.make_task()
        assert self.client.counts()[self.types.Status.PENDING] >= 1

    def cluster_stats(self) -> None:
        self.make_task()
        assert sum(self.client.cluster_stats().tasks.values()) >= 1

    def activity(self) -> None:
        assert msgpack.decode(self.client.activity(True))["now"] > 0

    def get(self) -> None:
        view = self.client.get(self.make_done_task(), 20.0)
        assert view.status == self.types.Status.SUCCESS
        assert msgpack.decode(view.task)["spec"]["execute"]["command"] == ["/bin/echo", "hello"]

    def explain(self) -> None:
        assert self.client.explain(self.make_task()).endswith(".")

    def expiry(self) -> None:
        expiry = self.client.expiry(self.make_done_task())
        assert (expiry.task_at, expiry.outputs_at) == (None, None)

    def follow(self) -> None:
        id_ = self.make_done_task()
        news = [self.client.follow(id_, "", 20.0)]
        while not news[-1].done:
            news.append(self.client.follow(id_, news[-1].cursor, 20.0))
        views = [update.view for update in news if update.view]
        assert views[-1].status == self.types.Status.SUCCESS

    def make_live_input_task(self) -> str:
        """A task that takes input while it runs, and has some."""
        spec = {**TASK["spec"], "live_input": True}  # type: ignore[dict-item]  # it is a dict
        (task,) = self.client.add([msgpack.encode({**TASK, "spec": spec})])
        id_ = str(msgpack.decode(task)["id"])
        assert self.client.write_input(id_, -1, b"hello", True) == 5
        return id_

    def write_input(self) -> None:
        assert self.client.write_input(self.make_live_input_task(), 0, b"hello", True) == 5

    def read_input(self) -> None:
        id_ = self.make_live_input_task()
        assert self.client.read_input(id_, 1, 0.0).data == b"ello"
        assert self.client.read_input(id_, 5, 0.0).ended

    def report(self) -> None:
        orders, _ = self.make_executor()
        assert (orders.sequence, orders.output_stored) == (1, True)

    def executors(self) -> None:
        _, name = self.make_executor()
        assert name in [executor.info.name for executor in self.client.executors()]

    def credit(self) -> None:
        assert isinstance(self.client.credit().users, dict)

    def drains(self) -> None:
        assert b"by_executor" in self.client.drains()

    def drain_executor(self) -> None:
        _, name = self.make_executor()
        assert self.client.drain_executor(name).state == self.types.ExecutorState.DRAINING

    def quarantine_executor(self) -> None:
        _, name = self.make_executor()
        assert self.client.quarantine_executor(name).manually_quarantined

    def release_executor(self) -> None:
        _, name = self.make_executor()
        assert self.client.release_executor(name).state == self.types.ExecutorState.ONLINE

    def forget_executor(self) -> None:
        _, name = self.make_executor()
        try:
            self.client.forget_executor(name)
        except self.types.Fault as fault:
            if fault.code != "invalid":  # expected: only a lost executor can be forgotten
                raise

    def judicators(self) -> None:
        assert [status.version for status in self.client.judicators()] == [
            self.client.ping().version
        ]

    def problems(self) -> None:
        assert all(problem.code for problem in self.client.problems())

    def servers(self) -> None:
        assert self.client.servers() == []  # there is nothing below this one

    def registered_judicators(self) -> None:
        here = [pong.name for pong in self.client.judicators()]
        assert [member.name for member in self.client.registered_judicators()] == here

    def authority(self) -> None:
        assert self.client.authority() == self._authority.certificates

    def issue_certificate(self) -> None:
        number = next(_numbers)
        token = self._authority.sign_join_token(
            JoinToken(
                id=number.to_bytes(8), judicators=("j1:7000",), role="executor",
                expires=int(SystemClock().now()) + 60,
            )
        )  # fmt: skip
        given = self.client.issue_certificate(
            self.types.CertificateRequest(
                role="executor",
                name=f"machine-{number}",
                csr=create_signing_request(generate_key()),
                token=token,
            )
        )
        assert b"BEGIN CERTIFICATE" in given.certificate
        assert (given.ca_certificates, given.ca_keys) == (self._authority.certificates, None)

    def list_pools(self) -> None:
        (lab,) = msgpack.decode(self.client.list_pools())["items"]
        assert lab["pool"]["maximum"] == LAB.maximum

    def pin_pool_size(self) -> None:
        assert msgpack.decode(self.client.pin_pool_size(LAB.name, 3))["pinned_size"] == 3

    def expect_code(self, code: str, call: Callable[..., Any], *arguments: Any) -> None:
        """For calls that need a provider or an LMS to succeed. Other errors propagate."""
        if (fault := self.fault(call, *arguments)).code != code:
            raise fault

    def begin_sign_in(self) -> None:
        self.expect_code("unavailable", self.client.begin_sign_in, "secret", NOWHERE)

    def finish_sign_in(self) -> None:
        self.expect_code(
            "unavailable", self.client.finish_sign_in, "secret", NOWHERE, "code", "0" * 64
        )

    def list_own_tokens(self) -> None:
        assert "tokens" in msgpack.decode(
            self.client.list_own_tokens(self.make_token(NOWHERE).hash)
        )

    def create_own_token(self) -> None:
        token_hash = f"3{next(_numbers):063x}"
        self.client.create_own_token(self.make_token(NOWHERE).hash, token_hash, "laptop", 1)
        assert self.client.authenticate(token_hash).token.note == "laptop"

    def accept_launch(self) -> None:
        self.expect_code("forbidden", self.client.accept_launch, "x.y.z", "state", "")

    def choose_assignment(self) -> None:
        self.expect_code(
            "forbidden", self.client.choose_assignment, "ticket", "algo", "hw1", NOWHERE
        )

    def list_connections(self) -> None:
        assert msgpack.decode(self.client.list_connections("alice")) == {"items": []}

    def copy_maximum(self) -> None:
        self.expect_code("not_found", self.client.copy_maximum, "1", "alice", "sum")

    def resync_connection(self) -> None:
        self.expect_code("not_found", self.client.resync_connection, "1", "alice")

    def delete_connection(self) -> None:
        self.expect_code("not_found", self.client.delete_connection, "1", "alice")

    def tool_keys(self) -> None:
        assert "RS256" in self.client.tool_keys()

    def rotate_tool_key(self) -> None:
        self.client.rotate_tool_key()

    def make_token(self, issuer: str | None = None) -> Any:
        hash_ = hashlib.sha256(b"%d" % next(_numbers)).hexdigest()
        role = self.types.Role.READER
        token = self.types.Token(id=hash_[:9], user="alice", role=role, hash=hash_, created=1.0)
        token.issuer = issuer
        self.client.put_token(token)
        return token

    def authenticate(self) -> None:
        token = self.make_token()
        assert self.client.authenticate(token.hash).token.user == "alice"
        assert self.client.authenticate("0" * 64).token is None

    def put_token(self) -> None:
        assert self.make_token().id

    def backlog(self) -> None:
        assert "groups" in msgpack.decode(self.client.backlog())

    def accounts(self) -> None:
        assert msgpack.decode(self.client.accounts(self.make_token().user, 1))["users"]

    def set_quotas(self) -> None:
        self.client.set_quotas(msgpack.encode({"name": "heavy", "weight": 2.0}))

    def pool_assignments(self) -> None:
        assert isinstance(msgpack.decode(self.client.pool_assignments()), dict)

    def change_pool_assignment(self) -> None:
        change = {"pool": "exam", "kind": "course", "name": "final", "is_forced": True}
        changed = self.client.change_pool_assignment(msgpack.encode(change))
        assert msgpack.decode(changed)["courses"] == {"final": "exam"}

    def open_pool(self) -> None:
        change = {"pool": "lab", "kind": "course", "name": "lab", "is_forced": True}
        self.client.change_pool_assignment(msgpack.encode(change))
        changed = self.client.change_pool_assignment(
            msgpack.encode(change | {"is_assigned": False})
        )
        assert msgpack.decode(changed)["closed"] == ["lab"]
        assert "closed" not in msgpack.decode(self.client.open_pool("lab"))

    def revoke_token(self) -> None:
        token = self.make_token()
        self.client.revoke_token(token.id)
        assert self.client.authenticate(token.hash).token is None

    def swap_form_answer(self) -> None:
        form = f"3{next(_numbers):063x}"
        assert self.client.swap_form_answer("ann", form, b"", b"\xff") == b"\xff"
        assert self.client.swap_form_answer("ann", form, b"", b"later") == b"\xff"

    def start_login(self) -> None:
        token, login = self.make_token(), f"1{next(_numbers):063x}"
        assert self.client.start_login(token.hash, login)
        assert self.client.authenticate(login).token.id == token.id

    def end_login(self) -> None:
        self.client.start_login(self.make_token().hash, login := f"2{next(_numbers):063x}")
        self.client.end_login(login)
        assert self.client.authenticate(login).token is None

    def tokens(self) -> None:
        assert self.make_token().id in [token.id for token in self.client.tokens()]

    def make_blob(self, data: bytes) -> Any:
        name = f"upload {next(_numbers)}"
        self.client.write_blob(name, 0, data[:5])
        self.client.write_blob(name, 5, data[5:])
        return self.client.commit_blob(name, "ann", "")

    def write_blob(self) -> None:
        self.client.write_blob(f"upload {next(_numbers)}", 0, b"\xff\0")

    def commit_blob(self) -> None:
        data = bytes(range(256))
        blob = self.make_blob(data)
        assert (blob.digest, blob.size) == (hashlib.sha256(data).hexdigest(), 256)

    def read_blob(self) -> None:
        blob = self.make_blob(bytes(range(256)))
        assert self.client.read_blob(blob.digest, 250, 100) == bytes(range(250, 256))

    def put_blobs(self) -> None:
        self.client.put_blobs([b"\xff\0", b""], "ann")

    def read_blobs(self) -> None:
        digests = [self.make_blob(data).digest for data in (b"\xff\0 one", b"and two")]
        assert self.client.read_blobs(digests) == [b"\xff\0 one", b"and two"]

    def blob_size(self) -> None:
        assert self.client.blob_size(self.make_blob(b"twelve bytes").digest).size == 12

    def blob_size_for(self) -> None:
        assert self.client.blob_size_for("0" * 64, "ann").size is None

    def upload_size(self) -> None:
        self.client.write_blob("unfinished", 0, b"abc")
        assert self.client.upload_size("unfinished") == 3

    def allow_blob(self) -> None:
        digest = self.make_blob(b"twelve bytes").digest
        assert self.client.allow_blob(digest, "bob").size == 12
        assert self.client.blob_size_for(digest, "bob").size == 12

    def fault(self, call: Callable[..., Any], *arguments: Any) -> Any:
        """The declared error that it raises."""
        with pytest.raises(self.types.Fault) as raised:
            call(*arguments)
        return raised.value


@pytest.mark.parametrize("name", CALLS)
def test_every_call_succeeds(name, client, generated, authority):
    assert name in vars(Examples), f"call {name} in Examples, as Apache's client does"
    assert name in generated.methods
    called = []
    real = getattr(client, name)

    def record_call(*arguments):
        called.append(name)
        return real(*arguments)

    setattr(client, name, record_call)
    getattr(Examples(client, generated.types, authority), name)()
    assert called, f"the example of {name} does not call it"


@pytest.mark.parametrize("name", CALLS)
def test_every_call_may_raise_the_declared_error(
    name, client, generated, service, authority, monkeypatch
):
    monkeypatch.setattr(service, "refused", name)
    examples = Examples(client, generated.types, authority)
    fault = examples.fault(getattr(examples, name))
    assert (fault.code, fault.message) == ("name_taken", "Take another.")
    facts = {key: (fact.text, fact.integer, fact.real) for key, fact in fault.fields.items()}
    assert facts == {"executor": ("e1", None, None), "whole": (None, 3, None),
                     "real": (None, None, 0.5)}  # fmt: skip
    monkeypatch.setattr(service, "refused", "")
    assert client.ping().now, "the connection is as good as before"


# -- another version -----------------------------------------------------------------------


def _messages(name: str) -> st.SearchStrategy[tuple[str, str, bytes]]:
    """Generate any request or response of that call, with the kind of its struct."""
    method = METHODS[name]
    hints = typing.get_type_hints(method.call.method)
    results = values(hints.pop("return"))
    return st.one_of(
        st.tuples(*map(values, hints.values())).map(
            lambda v: (name, "args", method.encode_request(7, v))
        ),
        results.map(lambda v: (name, "result", method.encode_response(7, v))),
    )


MESSAGES = st.one_of(*map(_messages, sorted(METHODS)))


def decode_message(name: str, kind: str, data: bytes) -> Any:
    """Decode the message with Accord's own codec."""
    if kind == "result":
        return METHODS[name].decode_response(data, 7)
    request = parse(data)
    assert not request.error_response
    return request.arguments


@settings(max_examples=100, deadline=None, phases=[Phase.generate])
@given(sent=MESSAGES)
def test_fields_of_a_newer_version_are_skipped(newer, sent):
    name, kind, message = sent
    theirs = reencode(message, getattr(newer.service, f"{name}_{kind}")())
    assert len(theirs) >= len(message)
    assert decode_message(name, kind, theirs) == decode_message(name, kind, message)


@settings(max_examples=100, deadline=None, phases=[Phase.generate])
@given(sent=MESSAGES)
def test_older_version_with_only_required_fields_is_compatible(older, sent):
    """It skips our other fields, and what it sends means the same to both sides."""
    name, kind, message = sent
    struct = getattr(older.service, f"{name}_{kind}")
    theirs = reencode(message, struct())
    decoded = decode_message(name, kind, theirs)
    method = METHODS[name]
    ours = (
        method.encode_response(7, decoded)
        if kind == "result"
        else method.encode_request(7, decoded)
    )
    assert reencode(ours, struct()) == theirs


def test_an_error_of_a_newer_version_is_understood(newer):
    message = METHODS["ping"].encode_error(7, NameTaken("Take another.", executor="e1"))
    theirs = reencode(message, newer.service.ping_result())
    with pytest.raises(JudicatorError) as raised:
        METHODS["ping"].decode_response(theirs, 7)
    assert raised.value.error.fields == {"executor": "e1"}
    assert len(theirs) > len(message)


# -- hostile values ------------------------------------------------------------------------

STRINGS = st.sampled_from(
    [
        "",
        "\0",
        "../../etc/passwd",
        "x" * 70_000,
        "a b",
        "drain",
        "s",
        "0" * 64,
        UNKNOWN_ID,
        "\u202e",
    ]
) | st.text(max_size=9)
INT32S = st.sampled_from([0, 1, -1, 7, 2**15, 2**31 - 1, -(2**31)])
INT64S = INT32S | st.sampled_from([2**63 - 1, -(2**63), 2**53 + 1])
FLOATS = st.sampled_from([0.0, -0.0, -1.0, 1e-9, math.nan, math.inf, -math.inf])
SCALARS = st.none() | st.booleans() | STRINGS | INT64S | FLOATS | st.binary(max_size=9)
ANYTHING = st.recursive(
    SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(STRINGS, inner, max_size=3)
)
DOCUMENTS: list[dict[str, Any]] = [
    {**TASK, "priority": 1, "labels": {"a": "b"}, "key": None},
    {"user": "alice", "source": "template", "template": TASK, "cushion": 5, "stays_open": False,
     "axes": [{"type": "values", "name": "n", "values": [1, 2]}]},
    {"search": "x", "limit": 5, "status": ["pending"], "cursor": None, "since": 0.0},
]  # fmt: skip


@st.composite
def documents(draw: st.DrawFn) -> bytes:
    """A document with something else in one place, or no document at all."""
    corrupted = msgpack.decode(msgpack.encode(draw(st.sampled_from(DOCUMENTS))))
    node = corrupted
    while True:
        name = draw(st.sampled_from([*sorted(node), "more"]))
        if not isinstance(node.get(name), dict) or draw(st.integers(0, 3)) == 0:
            node[name] = draw(ANYTHING)
            return msgpack.encode(corrupted)
        node = node[name]


def hostile_values(kind: int, type_spec: Any) -> st.SearchStrategy[Any]:
    """Generate hostile values of a Thrift type, as the generated code describes it."""
    if kind == TType.STRUCT:
        fields = [spec for spec in type_spec[0].thrift_spec if spec]
        names = {
            name: st.none() | hostile_values(kind, inner) for _, kind, name, inner, _ in fields
        }
        return st.builds(type_spec[0], **names)
    if kind in (TType.LIST, TType.SET):
        return st.lists(hostile_values(type_spec[0], type_spec[1]), max_size=3)
    if kind == TType.MAP:
        entries = (
            hostile_values(type_spec[0], type_spec[1]),
            hostile_values(type_spec[2], type_spec[3]),
        )
        return st.dictionaries(*entries, max_size=3)
    if kind == TType.STRING:
        return documents() | st.binary(max_size=99) if type_spec == "BINARY" else STRINGS
    return {TType.BOOL: st.booleans(), TType.I32: INT32S, TType.I64: INT64S, TType.DOUBLE: FLOATS}[
        kind
    ]


@settings(max_examples=150, deadline=None, phases=[Phase.generate])
@given(name=st.sampled_from(CALLS_WITH_ARGUMENTS), data=st.data())
def test_hostile_values_are_accepted_or_raise_a_declared_error(name, current_code, address, data):
    fields = [spec for spec in getattr(current_code.service, f"{name}_args").thrift_spec if spec]
    arguments = [data.draw(hostile_values(kind, type_spec)) for _, kind, _, type_spec, _ in fields]
    with connect_client(current_code, address) as client:
        codes = []
        try:
            getattr(client, name)(*arguments)
        except current_code.types.Fault as fault:
            codes = [fault.code]
        assert codes not in (["internal"], ["corrupt"])
        assert client.ping().now, "the connection is as good as before"
