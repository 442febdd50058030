"""Test cases that are uploaded as a blob mean the same as in the request, and are packed once."""

from __future__ import annotations

import hashlib
import io
import json
from typing import Any

import pytest
from msgspec.structs import replace

from accord.core.grading import case_pack
from accord.core.grading.case_pack import MAX_UPLOADED_HEADER_BYTES, encode_pack
from accord.core.model.errors import Invalid, NotFound, TooLarge
from accord.core.model.ids import UserName
from accord.core.model.result import CaseResult, Content, Verdict, inline_content
from accord.core.model.serialization import encode
from accord.core.model.spec import MAX_CASES, Case
from accord.core.model.task import NewTask
from accord.core.model.user import LOCAL_USER
from accord.core.scheduling.matching import blob_contents
from accord.gateway.api.intake import uploaded_cases
from accord.gateway.api.intake.batch_stream import MAX_CHUNK_BYTES
from accord.gateway.api.intake.contents import FilePart, PendingBlobs, ThreadSharing
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploaded_cases import MAX_CASE_LIST_BYTES, UploadedCases
from accord.gateway.api.intake.uploads import parse_cases_json
from accord.gateway.api.responses import load_case_pack
from accord.ports.judicator import Judicator
from accord.system.clock import SystemIds
from tests.support.builders import make_result
from tests.support.site import Site
from tests.support.suites.blobs_suite import sweep
from tests.unit.gateway.api.test_batches import expect_json, send, stream, submit
from tests.unit.gateway.api.test_retries import store

PROGRAM = {"language": "python", "source": "def f(): return 1"}
CASES = [{"stdin": "1", "expected": "2", "limits": {"memory": 100 << 20}}, {"stdin": ""}]
OTHER_USER = UserName("eve")


def upload(site: Site, value: object, user: UserName = LOCAL_USER) -> dict[str, str]:
    data = value if isinstance(value, bytes) else json.dumps(value).encode()
    digest, _ = site.judicator.context.blobs.put([data], user)
    return {"sha256": digest}


class Intake:
    """Parses each task as a request of its own, and counts the lists that are read."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._uploaded_cases = UploadedCases(self._parse_json)
        self.lists_read = 0

    def _parse_json(self, text: bytes) -> object:
        self.lists_read += 1
        return parse_cases_json(text)

    def make_parser(self, user: UserName = LOCAL_USER) -> TaskParser:
        blobs = PendingBlobs(self._site.judicator, SystemIds(), user, ThreadSharing())
        return TaskParser(
            self._site.settings, blobs, user, admin=False, uploaded_cases=self._uploaded_cases
        )

    def parse(self, cases: object, user: UserName = LOCAL_USER, **fields: Any) -> NewTask:
        return self.make_parser(user).parse({**PROGRAM, "cases": cases, **fields})


@pytest.fixture
def intake(site: Site) -> Intake:
    return Intake(site)


def without_inline_pack(task: NewTask) -> NewTask:
    """Return the task as it would be if its pack were a blob."""
    if (pack := task.spec.case_pack) is None:
        return task
    pack = replace(pack, content=replace(pack.content, inline=None))
    return replace(task, spec=replace(task.spec, case_pack=pack))


@pytest.mark.parametrize(
    ("cases", "fields"),
    [
        (CASES, {}),
        (CASES * 60, {"limits": {"wall": 3}}),
        (CASES, {"expected": {"type": "tokens"}}),
        ([{"stdin": {"base64": "/w=="}, "files": {"a": "b"}}], {}),
        ([{"test": "assert f()"}], {"limits": {"cpu": 1}}),
        ([{"test": "assert f()"}], {"interactor": {"protocol": "python", "isolated": True}}),
        ([{"limits": {"wall": 1}}] * 2, {"redundancy": {"delay_bound": 100}}),
    ],
)
def test_task_and_its_retry_equal_those_of_the_inline_list(site, intake, cases, fields):
    inline = intake.parse(cases, **fields)
    for _ in ("not cached", "cached"):
        task = intake.parse(upload(site, cases), **fields)
        assert task == without_inline_pack(inline)
    changes = {"limits": {"wall": 7}}
    retry = intake.make_parser().parse_retry(store(task), changes)
    assert retry == without_inline_pack(intake.make_parser().parse_retry(store(inline), changes))


@pytest.mark.parametrize(
    ("cases", "fields"),
    [
        ([], {}),
        ([7], {}),
        ([{"stdn": ""}], {}),
        ([{"test": "assert f()"}, {}], {}),
        ([{"stdin": "1"}], {"expected": {"type": "tokens"}}),
    ],
)
def test_errors_equal_those_of_the_inline_list(site, intake, cases, fields):
    with pytest.raises(Invalid) as inline:
        intake.parse(cases, **fields)
    with pytest.raises(Invalid) as uploaded:
        intake.parse(upload(site, cases), **fields)
    assert uploaded.value.message == inline.value.message
    assert uploaded.value.fields == inline.value.fields


@pytest.mark.parametrize("text", [b"[", b"null", b'[{"name": "a", "name": "b"}]'])
def test_blob_must_be_a_json_list(site, intake, text):
    with pytest.raises(Invalid, match="blob of cases"):
        intake.parse(upload(site, text))


def test_blob_has_a_size_limit(site, intake):
    with pytest.raises(TooLarge):
        intake.parse(upload(site, b"[{}]".ljust(MAX_CASE_LIST_BYTES + 1)))


def test_list_is_read_again_only_if_its_meaning_may_differ(site, intake):
    cases = upload(site, CASES)
    first = intake.parse(cases)
    intake.parse(cases, source="pass", name="other", labels={"a": "b"})
    assert intake.lists_read == 1
    assert intake.parse(cases, limits={"wall": 3}).spec.case_pack != first.spec.case_pack


def test_cache_grants_no_access_to_the_blobs_of_others(site, intake):
    cases = [{"stdin": upload(site, b"secret")}] * 101
    reference = upload(site, cases)
    intake.parse(reference)
    with pytest.raises(NotFound, match=reference["sha256"]):
        intake.parse(reference, OTHER_USER)
    intake.parse([{"stdin": "secret"}] * 101, OTHER_USER)  # gives them the same pack
    with pytest.raises(NotFound):
        intake.parse(upload(site, cases, OTHER_USER), OTHER_USER)


def test_deleted_pack_is_stored_again(site, intake):
    pack = intake.parse(upload(site, CASES)).spec.case_pack.content
    context = site.judicator.context
    assert sweep(context.blobs, [], context.store.now() + 10, 0)
    intake.parse(upload(site, CASES))
    assert context.blobs.size(pack.digest) == pack.size


def test_large_contents_are_kept_only_in_the_pack(site, intake):
    content = replace(inline_content(b"x" * 9000), inline=None)
    parser = intake.make_parser()
    task = parser.parse({**PROGRAM, "cases": upload(site, [{"stdin": "x" * 9000}])})
    pack = load_case_pack(task.spec, site.judicator)
    assert pack is not None
    assert b"".join(pack.chunks(content)) == b"x" * 9000
    assert not parser.blobs.read_unsent(content)


def test_tasks_name_one_blob_however_many_their_list_refers_to(site, intake):
    cases = upload(site, [{"stdin": upload(site, b"%d" % number)} for number in range(50)])

    tasks = [intake.parse(cases) for _ in range(2)]

    assert [len(blob_contents(task.spec)) for task in tasks] == [1, 1]
    assert intake.lists_read == 1


class CountingCalls:
    """Passes calls on to a judicator, and counts them."""

    def __init__(self, judicator: Judicator) -> None:
        self._judicator = judicator
        self.count = 0

    def __getattr__(self, name: str) -> Any:
        self.count += 1
        return getattr(self._judicator, name)


def test_small_blobs_of_a_request_take_few_calls(site):
    calls = CountingCalls(site.judicator)
    blobs = PendingBlobs(calls, SystemIds(), LOCAL_USER, ThreadSharing())
    parser = TaskParser(site.settings, blobs, LOCAL_USER, admin=False)
    stored = [{"stdin": upload(site, b"%d" % number)} for number in range(500)]
    sent = [{"stdin": str(number).ljust(9000)} for number in range(50)]

    blobs.send([parser.parse({**PROGRAM, "cases": cases}) for cases in (stored, sent)])

    assert calls.count < 10


def test_large_blobs_of_a_short_list_are_not_copied(site, intake, monkeypatch):
    monkeypatch.setattr(uploaded_cases, "MAX_COPIED_BYTES", 9000)
    cases = [{"stdin": upload(site, b"input"), "expected": "x" * 9000}]
    task = intake.parse(upload(site, cases))
    assert task == intake.parse(cases)
    assert site.judicator.blob_size(task.spec.cases[0].expected.digest) == 9000


def build_pack(*cases: Case, **fields: Any) -> bytes:
    return b"".join(encode_pack(case_pack.TestSet(cases=cases, **fields), lambda _: ()))


def forge_pack(*cases: Case, contents: bytes) -> bytes:
    """Return a pack whose header has exactly these test cases."""
    header = encode(case_pack.TestSet(cases=cases))
    preamble = b"ACCORD-TESTS-1\n" + hashlib.sha256(header).digest() + len(header).to_bytes(8)
    return preamble + header + contents


def name_blob(data: bytes, **changes: Any) -> Content:
    return replace(inline_content(data), inline=None, **changes)


@pytest.mark.parametrize("count", [2, 150])
@pytest.mark.parametrize("fields", [{}, {"redundancy": {"delay_bound": 10_000}}])
def test_uploaded_pack_is_used_without_a_copy(site, intake, count, fields):
    case = Case(stdin=inline_content(b"1"), expected=inline_content(b"2"))
    reference = upload(site, build_pack(*[case] * count))

    task = intake.parse(reference, **fields)

    assert [blob.digest for blob in blob_contents(task.spec)] == [reference["sha256"]]
    assert [*site.judicator.context.blobs.digests()] == [reference["sha256"]]


def test_uploaded_pack_means_the_same_as_its_list(site, intake):
    pack = build_pack(Case(test=inline_content(b"assert f()"), checker_args=("a",)))
    cases = [{"test": "assert f()", "checker_args": ["a"]}]

    assert intake.parse(upload(site, pack)) == intake.parse(upload(site, cases))


@pytest.mark.parametrize(
    "pack",
    [
        pytest.param(build_pack(Case(stdin=inline_content(b"ab")))[:-1], id="truncated"),
        pytest.param(build_pack(Case(), files={"a": inline_content(b"")}), id="not only cases"),
        pytest.param(build_pack(Case(points=-1.0)), id="invalid case"),
        pytest.param(build_pack(Case(files={"../a": inline_content(b"")})), id="invalid path"),
        pytest.param(build_pack(), id="empty"),
        pytest.param(build_pack(*[Case()] * (MAX_CASES + 1)), id="too many cases"),
        pytest.param(forge_pack(Case(stdin=name_blob(b"a")), contents=b"b"), id="wrong digest"),
        pytest.param(forge_pack(Case(stdin=name_blob(b"", size=-1)), contents=b""), id="negative"),
        pytest.param(forge_pack(Case(stdin=inline_content(b"a")), contents=b"a"), id="inline"),
        pytest.param(
            forge_pack(
                Case(stdin=name_blob(b"a"), expected=name_blob(b"a", size=2)), contents=b"a"
            ),
            id="two sizes",
        ),
    ],
)
def test_invalid_pack_is_refused(site, intake, pack):
    with pytest.raises(Invalid):
        intake.parse(upload(site, pack))


def test_header_of_an_uploaded_pack_has_a_size_limit(site, intake):
    pack = build_pack(Case(name="x" * MAX_UPLOADED_HEADER_BYTES))
    with pytest.raises(Invalid, match="list of the test cases is too long"):
        intake.parse(upload(site, pack))


def test_template_refuses_a_pack(site, intake):
    cases = upload(site, build_pack(Case(stdin=inline_content(b"{n}"))))
    with pytest.raises(Invalid, match="cannot be a pack"):
        intake.make_parser().parse_template({**PROGRAM, "cases": cases})


def test_files_of_a_multipart_request_arrive_whole(site, intake):
    task = intake.parse(upload(site, CASES), stdin=FilePart(io.BytesIO(b"input")))
    assert task.spec.execute.stdin.inline == b"input"


def test_response_lists_the_cases_that_did_not_run(site):
    executor = site.executor
    task = site.submit(**PROGRAM, cases=upload(site, CASES), stop_at_failure=True)
    failed = CaseResult(verdict=Verdict.WRONG_ANSWER)
    result = make_result(verdict=Verdict.WRONG_ANSWER, cases=(failed,), points=0.0)
    executor.finish(executor.take(), result)
    done = expect_json(site.get(f"/api/v1/tasks/{task['id']}?wait=10"), 200)
    assert [case["verdict"] for case in done["cases"]] == ["wrong_answer", None]


def test_each_task_of_a_batch_gets_its_own_list(site):
    tasks = [{**PROGRAM, "cases": upload(site, [{}] * count)} for count in (1, 1, 2, 1)]
    for batch in (submit(site, tasks=tasks), expect_json(stream(site, tasks))):
        stored = site.judicator.context.store.batch_tasks(batch["id"])
        assert [task.spec.case_pack.case_count for task in stored] == [1, 1, 2, 1]


def test_template_keeps_the_placeholders_of_its_list(site):
    template = {**PROGRAM, "cases": upload(site, [{"stdin": "{n}"}])}
    batch = submit(site, template=template, parameters={"n": {"list": [7]}})
    [case] = site.judicator.batch(batch["id"]).batch.template.spec.cases
    assert case.stdin.inline == b"{n}"


def test_tasks_that_expand_too_far_for_a_list_fit_into_a_stream(site):
    cases = upload(site, [{"stdin": upload(site, b"input"), "args": ["x" * 30_000]}] * 5)
    tasks = [{**PROGRAM, "cases": cases, "redundancy": {"delay_bound": 1000}}] * 230
    assert "NDJSON" in send(site, {"tasks": tasks}).text
    batch = site.judicator.batch(expect_json(stream(site, tasks))["id"]).batch
    assert batch.total == 230
    chunk_count = batch.version - 1
    assert chunk_count >= 230 * 5 * 30_000 / MAX_CHUNK_BYTES
