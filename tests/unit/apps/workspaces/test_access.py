"""Who may use a workspace, and how much one user can make the services hold. No sandbox runs here."""

import base64
import hashlib
import tracemalloc
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice

import h11
import pytest
from flask import g, request
from msgspec.structs import replace

from accord import config
from accord.apps.workspaces import protocol
from accord.apps.workspaces.gateway import access
from accord.apps.workspaces.gateway.e2b import ports, sandbox_app
from accord.apps.workspaces.gateway.session import Session, split_lines
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.judicator import handler
from accord.apps.workspaces.judicator.refusals import record_refusals
from accord.apps.workspaces.model import (
    DeadlineChange,
    Expiry,
    Setup,
    Snapshot,
    Workspace,
    owner_key,
)
from accord.config import gateway_sizing
from accord.core.model.errors import Invalid, NotDone, TooLarge, Unauthenticated
from accord.core.model.ids import UserName
from accord.core.model.network import NetworkRules
from accord.core.model.user import Role, hash_token
from accord.gateway.buffers import OverBudget
from tests.support.judicator_helpers import FakeExecutor
from tests.support.site import open_site

ANN = UserName("ann")
BOX = owner_key(ANN) + "box"
MIB = 1 << 20


@pytest.fixture
def site(tmp_path):
    with open_site(tmp_path, compat_apis=("e2b",), tokens=True) as opened:
        workspace = Workspace(
            id=BOX, user=ANN, template="base", setup=Setup(), executor="e", session="s"
        )
        opened.judicator.channel.call(WorkspaceCalls.create_workspace, workspace)
        FakeExecutor(opened.judicator, "e", "s").hello()
        yield opened


def connect(site, token):
    """Return the headers with which E2B's clients call the sandbox."""
    secret = site.get(f"/sandboxes/{BOX}", token=token).json["envdAccessToken"]
    return {"E2B-Sandbox-Id": BOX, "X-Access-Token": secret}


def revoke(site, token):
    site.judicator.revoke_token(site.judicator.authenticate(hash_token(token)).id)
    site.app.extensions["accord"].lookup_token.discard(hash_token(token))


def sign(*parts):
    digest = hashlib.sha256(":".join(parts).encode()).digest()
    return "v1_" + base64.b64encode(digest).decode().rstrip("=")


def test_students_cannot_use_workspaces_by_default(site):
    token = site.token(ANN, Role.SUBMITTER, "algo")
    for path in (
        "/api/v1/workspaces",
        f"/api/v1/workspaces/{BOX}/resume",
        "/sandboxes",
        f"/sandboxes/{BOX}/fork",
        "/v3/templates",
        "/v2/templates/a/builds/b",
    ):
        response = site.post(path, json={}, token=token)
        assert (response.status_code, "workspaces.students" in response.text) == (403, True), path
    assert site.get("/templates/a/files/b", token=token).status_code == 403
    assert "envdAccessToken" not in site.get(f"/sandboxes/{BOX}", token=token).json
    assert site.call("DELETE", f"/sandboxes/{BOX}", token=token).status_code == 204


def test_an_administrator_allows_students_by_name_by_course_or_all(site):
    source = hash_token(site.token(ANN, Role.SUBMITTER, "algo"))

    def allows(entry):
        settings = config.load(None, {"ACCORD_WORKSPACES_STUDENTS": entry}, {})
        return access.has_permission(
            replace(site.app.extensions["accord"], settings=settings), source
        )

    assert all(map(allows, ("ann", "course:algo", "*")))
    assert not any(map(allows, ("bob", "course:other", "algo")))


def test_derived_credentials_end_with_the_token_that_obtained_them(site):
    stolen = site.token(ANN, Role.SUBMITTER)
    other = site.token(ANN, Role.TEACHER)
    derived, kept = connect(site, stolen), connect(site, other)
    upload_path = "/" + site.get("/templates/a/files/b", token=stolen).json["url"].split("/", 3)[3]
    assert site.get("/unknown", headers=derived).status_code == 501
    assert site.call("PUT", upload_path, data=b"x").status_code == 200
    revoke(site, stolen)
    assert site.get("/unknown", headers=derived).status_code == 401
    assert site.call("PUT", upload_path, data=b"x").status_code == 401
    assert site.get("/unknown", headers=kept).status_code == 501
    revoke(site, other)
    assert (
        site.get("/", headers={"E2B-Sandbox-Id": BOX, "E2B-Sandbox-Port": "80"}).status_code == 401
    )


def test_the_workspace_of_a_removed_user_is_paused(site):
    def is_paused():
        for job in site.judicator.extensions.leader_jobs:
            job.run(site.store.now())
        workspace = site.judicator.channel.call(WorkspaceCalls.get_workspace, BOX)
        return workspace.is_paused(site.store.now())

    token = site.token(ANN, Role.SUBMITTER)
    assert not is_paused()
    revoke(site, token)
    assert is_paused()


def test_a_signed_address_allows_only_its_own_operation_and_user(site):
    secret = connect(site, site.token(ANN, Role.SUBMITTER))["X-Access-Token"]
    query = {"path": "/f", "username": ":read:", "signature": sign("/f:write:", "read", "", secret)}
    assert site.post("/files", query_string=query).status_code == 401
    query = {"path": "/f", "signature": sign("/f", "read", "", secret)}
    assert site.get("/files", query_string=query, auth=("root", "")).status_code == 401


def test_an_anonymous_signature_check_reads_no_workspace(site):
    site.store.index_values({})  # the index would refuse an unreadable value
    site.store.put_if_absent("workspace/unreadable", b"\xc1")
    assert site.get("/files?signature=v1_x").status_code == 401


def test_malformed_requests_are_no_server_errors(site):
    token = site.token(ANN, Role.SUBMITTER)
    assert site.post("/sandboxes", data=b'{"templateID": "\xff"}', token=token).status_code == 400
    body = {"process": {"pid": 2}, "pty": {"size": {"rows": 10**30}}}
    assert (
        site.post("/process.Process/Update", json=body, headers=connect(site, token)).status_code
        == 400
    )
    for rules in (
        {"denyOut": ["a.test"]},
        {"allowOut": ["a.test"]},
        {"allowOut": ["a b"]},
        {"denyOut": [f"1.0.0.0/{8:0999}"]},
    ):
        response = site.post(
            "/sandboxes", json={"templateID": "base", "network": rules}, token=token
        )
        assert response.status_code == 400


def test_snapshots_are_limited_in_bytes_and_listed_without_their_variables(site):
    call = site.judicator.channel.call
    snapshot = Snapshot(user=ANN, name="s", id="last", setup=Setup(env={"A": "a" * MIB}))
    for number in range(31):
        call(WorkspaceCalls.put_snapshot, replace(snapshot, id=str(number)))
    with pytest.raises(Invalid, match="32 MiB"):
        call(WorkspaceCalls.put_snapshot, snapshot)
    assert not any(item.setup.env for item in call(WorkspaceCalls.list_snapshots, ANN, "s").items)
    call(WorkspaceCalls.put_snapshot, replace(snapshot, user=UserName("bob")))
    call(WorkspaceCalls.delete_snapshot, ANN, "s", "0")
    call(WorkspaceCalls.put_snapshot, snapshot)


def test_network_rules_count_toward_the_quota_of_documents(site, monkeypatch):
    monkeypatch.setattr(handler, "_QUOTA_BYTES_PER_WORKSPACE", 1 << 60)
    rules = NetworkRules(allow=("a" * MIB,) * 32)
    with pytest.raises(Invalid, match="32 MiB"):
        site.judicator.channel.call(WorkspaceCalls.set_network_rules, BOX, rules)


def test_an_open_request_does_not_resume_a_workspace(site):
    pause = DeadlineChange(seconds=-1.0, pause=Expiry.FREEZE)
    paused = site.judicator.channel.call(WorkspaceCalls.move_workspace_deadline, BOX, pause)
    session = Session(
        site.app.extensions["accord"], replace(paused, resumes_on_request=True), generation=1
    )
    with pytest.raises(NotDone):
        session.read("process", 0)


def test_the_buffers_of_one_user_share_a_budget():
    chunk = bytes(15 * MIB)
    with ExitStack() as streams:

        def start_endless_line(user):
            next(streams.enter_context(closing(split_lines([chunk], user))))

        for user in ("ann", "ann", "ann", "bob"):
            start_endless_line(user)
        with pytest.raises(OverBudget):
            start_endless_line("ann")
        streams.close()
        start_endless_line("ann")


class EndlessOutput(Session):
    """A session whose process writes to its standard error forever."""

    CHUNK = bytes(protocol.MAX_CHUNK_BYTES)
    PROCESS = protocol.ProcessInfo(id="p", pid=2, offset=0, start=protocol.Start(argv=(), cwd="/"))

    def __init__(self, site):
        workspace = site.judicator.channel.call(WorkspaceCalls.get_workspace, BOX)
        super().__init__(site.app.extensions["accord"], workspace)

    def call(self, operation, result_type):
        return protocol.Output(
            chunks=(("stderr", self.CHUNK),), next_offset=operation.offset + len(self.CHUNK)
        )

    def abandon(self, process):
        """There is no executor to tell."""


def test_the_error_output_of_a_helper_is_not_collected(site):
    with closing(EndlessOutput(site).stream_helper(EndlessOutput.PROCESS)) as stream:
        tracemalloc.start()
        list(islice(stream, 40))
        held_bytes = tracemalloc.get_traced_memory()[0]
        tracemalloc.stop()
    assert held_bytes < 5 * MIB


def test_output_goes_on_in_small_chunks_while_a_users_other_streams_are_unread(site):
    session = EndlessOutput(site)
    chunk_bytes = len(session.CHUNK)
    with ExitStack() as stack:
        streams = [stack.enter_context(closing(session.follow(session.PROCESS))) for _ in range(65)]
        assert [next(stream).next_offset for stream in streams] == [chunk_bytes] * 64 + [16 << 10]

        streams[0].close()
        assert next(streams[-1]).next_offset == (16 << 10) + chunk_bytes


def test_a_list_of_processes_waits_for_the_users_budget(site, monkeypatch):
    monkeypatch.setattr("accord.apps.workspaces.gateway.session.OUTAGE_TIMEOUT_SECONDS", 0.0)
    session = EndlessOutput(site)
    turn = session._try_transfer("lists", 16 * MIB)
    assert turn is not None
    with turn, pytest.raises(OverBudget):
        session.list_processes()


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("POST", f"/api/v1/workspaces/{BOX}/pause"),
        ("POST", f"/api/v1/workspaces/{BOX}/snapshots"),
        ("POST", f"/sandboxes/{BOX}/pause"),
        ("POST", f"/sandboxes/{BOX}/snapshots"),
        ("GET", f"/sandboxes/{BOX}/metrics"),
    ],
)
def test_a_request_that_a_workspace_can_delay_counts_as_a_stream(site, monkeypatch, method, path):
    monkeypatch.setattr("accord.apps.workspaces.gateway.session.OUTAGE_TIMEOUT_SECONDS", 0.0)
    monkeypatch.setattr(gateway_sizing, "_MAX_STREAMS_PER_PROCESS", 0)
    body = {"name": "s"} if path.endswith("snapshots") else {}
    response = site.call(method, path, json=body, token=site.token(ANN, Role.SUBMITTER))
    assert (response.status_code, response.headers["Retry-After"]) == (429, "2")


def test_no_view_for_sandboxes_can_read_a_large_body_whole(site):
    app = sandbox_app._make_app(site.app.extensions["accord"])
    with app.test_request_context(json="x" * 5 * MIB):
        g.session = EndlessOutput(site)
        with pytest.raises(TooLarge):
            request.get_json()


def test_the_response_of_a_port_ends_with_the_token_that_opened_it(site):
    token = site.token(ANN, Role.SUBMITTER)
    parser = h11.Connection(h11.CLIENT)
    parser.send(h11.Request(method="GET", target="/", headers=[("Host", "box")]))
    chunks = (chunk for chunk in (b"HTTP/1.1 200 OK\r\n\r\n", b"late"))
    with site.app.test_request_context():
        g.check_access = partial(
            sandbox_app._recheck_access, site.app.extensions["accord"], [hash_token(token)]
        )
        events = ports._parse(parser, chunks)
        next(events)
        revoke(site, token)
        with pytest.raises(Unauthenticated):
            next(events)


@pytest.mark.parametrize(
    ("tag", "error", "status"), [("r5", "", 200), ("r5", "failed", 404), ("default", "", 404)]
)
def test_only_its_owner_finds_a_template_during_a_tagged_build(site, tag, error, status):
    build = Snapshot(user=ANN, name="t", id="1", tags=(tag,), log=((0.0, "started"),), error=error)
    build = replace(build, expires_at=site.store.now() + 600)
    site.judicator.channel.call(WorkspaceCalls.put_snapshot, build)
    for user, expected in ((ANN, status), ("bob", 404)):
        token = site.token(user, Role.SUBMITTER)
        assert site.get("/templates/aliases/t", token=token).status_code == expected


@pytest.mark.parametrize("path", ["/api/v1/judicators", "/api/v1/health", "/judicators"])
def test_the_status_names_refused_hosts_only_to_their_owner_and_administrators(site, path):
    for user in ("ann", "bob"):
        workspace = Workspace(id=user, user=UserName(user), template="base", setup=Setup())
        record_refusals(site.store, workspace, [f"{user}.test"], allows_no_hosts=False)

    def list_hosts(user, role):
        response = site.get(path, token=site.token(user, role))
        assert response.status_code == 200
        return [host for host in ("ann.test", "bob.test") if host in response.text]

    assert list_hosts("ada", Role.ADMIN) == ["ann.test", "bob.test"]
    assert list_hosts("ann", Role.SUBMITTER) == ["ann.test"]
    assert list_hosts("eve", Role.SUBMITTER) == []
