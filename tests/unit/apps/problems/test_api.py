"""Problems over HTTP: creation by teachers, submissions and rejudging."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.apps.problems.client import ProblemStub
from accord.apps.problems.model import ProblemQuery
from accord.clock import SystemClock
from accord.core.grading.cases import combine_case_results
from accord.core.model.ids import UserName
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    ErrorClass,
    Failure,
    StepResult,
    Verdict,
)
from accord.core.model.user import Role
from accord.gateway.http.parsing import NDJSON_TYPE
from accord.judicator.daemons.file_deleter import SweepBlobs
from accord.stores import backup
from tests.support.memory import MemoryBlobs, MemoryStore
from tests.support.site import Site
from tests.support.tls_credentials import OffsetClock

PROBLEMS = "/api/v1/problems"
SUM = {
    "title": "Sum",
    "statement": "Add the numbers.",
    "audience": {"everyone": True},
    "groups": [
        {"name": "hidden", "cases": [{"stdin": "3 4\n", "expected": "7\n"}], "points": 60},
        {"sample": True, "cases": [{"stdin": "1 2\n", "expected": "3\n", "points": 40}]},
    ],
}
PROGRAM = {"language": "python", "source": "print(sum(map(int, input().split())))"}


def put_problem(site: Site, token: str, name: str = "sum", **changes: Any) -> dict[str, Any]:
    response = site.call("PUT", f"{PROBLEMS}/{name}", json=SUM | changes, token=token)
    assert response.status_code == 201, response.text
    return response.json or {}


def submit(site: Site, token: str, name: str = "sum") -> dict[str, Any]:
    response = site.post(f"{PROBLEMS}/{name}/submissions", json=PROGRAM, token=token)
    assert response.status_code == 201, response.text
    return response.json or {}


def finish_with_points(site: Site, points: float, verdict: Verdict = Verdict.OK) -> None:
    """Act as an executor that awards these points."""
    job = site.executor.take()
    case = CaseResult(verdict=verdict, exit_code=0, wall_time=0.1)
    step = StepResult(exit_code=0, wall_time=0.1)
    result = combine_case_results(None, [case, case], [step, step], EMPTY_CONTENT, EMPTY_CONTENT)
    site.executor.finish(job, msgspec.structs.replace(result, points=points))


@pytest.fixture
def people(guarded: Site) -> dict[str, str]:
    roles = {"tina": Role.TEACHER, "tom": Role.TEACHER, "sam": Role.SUBMITTER, "root": Role.ADMIN}
    return {name: guarded.token(name, role) for name, role in roles.items()}


def test_a_program_is_submitted_to_a_problem_and_gets_its_score(
    guarded: Site, people: dict[str, str]
) -> None:
    created = put_problem(guarded, people["tina"])
    assert (created["version"], created["max_score"]) == (1, 100)
    problem = guarded.get(f"{PROBLEMS}/sum", token=people["sam"]).json or {}
    assert problem["statement"] == "Add the numbers."
    assert [item["stdin"] for item in problem["samples"]] == ["1 2\n"]
    task = submit(guarded, people["sam"])
    assert (task["problem"], task["problem_version"], task["score"]) == ("sum", 1, None)
    finish_with_points(guarded, 40, Verdict.WRONG_ANSWER)
    done = guarded.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (done["status"], done["score"], done["max_score"]) == ("wrong_answer", 40, 100)


def test_only_teachers_create_problems_and_only_the_owner_changes_one(
    guarded: Site, people: dict[str, str]
) -> None:
    put_problem(guarded, people["tina"])
    path = f"{PROBLEMS}/sum"
    assert guarded.call("PUT", path, json=SUM, token=people["sam"]).status_code == 403
    taken = guarded.call("PUT", path, json=SUM, token=people["tom"])
    assert (taken.status_code, (taken.json or {})["code"]) == (409, "name_taken")
    for method, body in (("DELETE", None), ("PATCH", {"version": 1})):
        for name in ("sam", "tom"):
            response = guarded.call(method, path, json=body, token=people[name])
            assert response.status_code == 403, (method, name)
    changed = put_problem(guarded, people["root"], title="Better")
    assert (changed["version"], changed["owner"]) == (2, "tina")
    assert guarded.call("DELETE", path, token=people["tina"]).status_code == 204
    assert guarded.get(path, token=people["tina"]).status_code == 404
    taken = guarded.call("PUT", path, json=SUM, token=people["tom"])
    assert taken.status_code == 409, "he would get what was submitted to her"
    assert put_problem(guarded, people["tina"])["version"] == 3  # numbers are not given twice


def test_a_problem_is_seen_by_its_audience_from_when_it_opens(
    guarded: Site, people: dict[str, str]
) -> None:
    put_problem(guarded, people["tina"], "mine", audience={})
    put_problem(guarded, people["tina"], "sams", audience={"users": ["sam"]})
    put_problem(guarded, people["tina"], "later", opens=4e9)
    put_problem(guarded, people["tina"], "closed", closes=1.0)

    def listed(name: str, query: str = "") -> list[str]:
        response = guarded.get(f"{PROBLEMS}{query}", token=people[name])
        return [item["name"] for item in (response.json or {})["items"]]

    assert listed("tina") == listed("root") == ["closed", "later", "mine", "sams"]
    assert listed("sam") == ["closed", "sams"]
    assert listed("tom") == ["closed"]
    assert listed("tina", "?search=MIN&limit=1") == ["mine"]
    assert listed("tina", "?cursor=later&limit=1") == ["mine"]
    for name in ("mine", "later", "none"):
        response = guarded.post(f"{PROBLEMS}/{name}/submissions", json=PROGRAM, token=people["sam"])
        assert response.status_code == 404, name
    closed = guarded.post(f"{PROBLEMS}/closed/submissions", json=PROGRAM, token=people["sam"])
    assert closed.status_code == 403


def test_case_without_expected_output_is_rejected(guarded: Site, people: dict[str, str]) -> None:
    groups = [{"cases": [{"stdin": "1", "expected": "1"}, {"stdin": "2"}]}]
    response = guarded.call("PUT", f"{PROBLEMS}/a", json={"groups": groups}, token=people["tina"])
    assert response.status_code == 422
    assert "The test 2 has no answer" in response.text
    assert (response.json or {})["field"] == "groups.0.cases.1.expected"


def test_the_problem_decides_all_but_the_program(guarded: Site, people: dict[str, str]) -> None:
    put_problem(guarded, people["tina"], languages=["python"], limits={"wall": 2}, max_attempts=1)
    path = f"{PROBLEMS}/sum/submissions"
    changes: list[dict[str, Any]] = [
        {"limits": {"wall": 9}},
        {"outputs": ["**"]},
        {"language": "c"},
        {"case_pack": {}},
    ]
    for change in changes:
        response = guarded.post(path, json=PROGRAM | change, token=people["sam"])
        assert response.status_code == 422, change
    task = submit(guarded, people["sam"])
    assert task["spec"]["execute"]["limits"]["wall"] == 2
    again = guarded.post(path, json=PROGRAM, token=people["sam"])
    assert (again.status_code, "1 program" in again.text) == (403, True)
    site_wide = guarded.post("/api/v1/tasks", json=PROGRAM | {"case_pack": {}}, token=people["sam"])
    assert site_wide.status_code == 422


def test_a_list_of_programs_makes_a_batch(guarded: Site, people: dict[str, str]) -> None:
    put_problem(guarded, people["tina"])
    path = f"{PROBLEMS}/sum/submissions"
    batch = guarded.post(path, json=[PROGRAM] * 3, token=people["sam"])
    assert (batch.status_code, (batch.json or {})["total"]) == (201, 3)
    lines = b"\n".join([msgspec.json.encode(PROGRAM)] * 2)
    streamed = guarded.post(
        path, data=lines, content_type="application/x-ndjson", token=people["sam"]
    )
    assert (streamed.status_code, (streamed.json or {})["total"]) == (201, 2)
    listed = guarded.get(path, token=people["sam"]).json or {}
    assert listed["total"] == 5
    assert {item["problem"] for item in listed["items"]} == {"sum"}


def test_internal_failure_has_no_score_and_uses_no_attempt(
    guarded: Site, people: dict[str, str]
) -> None:
    put_problem(guarded, people["tina"], max_attempts=1)
    task = submit(guarded, people["sam"])
    broken = Failure(error_class=ErrorClass.BAD_INPUT, message="The checker died on 3 4.")
    guarded.executor.finish(guarded.executor.take(), broken)
    body = guarded.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (body["status"], body["score"]) == ("failed", None)
    retried = guarded.post(f"{task['links']['self']}/retry", token=people["sam"])
    assert retried.status_code == 201
    finish_with_points(guarded, 100)
    scores = guarded.get(f"{PROBLEMS}/sum/scores", token=people["sam"]).json or {}
    assert [(item["score"], item["attempts"]) for item in scores["items"]] == [(100, 1)]
    again = guarded.post(f"/api/v1/tasks/{(retried.json or {})['id']}/retry", token=people["sam"])
    assert again.status_code == 403  # it was judged


def test_nobody_gets_an_attempt_back_by_purging(guarded: Site, people: dict[str, str]) -> None:
    put_problem(guarded, people["tina"], max_attempts=2)
    link = submit(guarded, people["sam"])["links"]["self"]
    lines = guarded.post(f"{PROBLEMS}/sum/submissions", json=[PROGRAM], token=people["sam"])
    batch = f"/api/v1/batches/{(lines.json or {})['id']}"
    for _ in range(2):
        finish_with_points(guarded, 40, Verdict.WRONG_ANSWER)
    assert (guarded.get(f"{batch}?wait=5", token=people["sam"]).json or {})["status"] == "done"
    for path in (link, batch):
        assert guarded.post(f"{path}/purge", token=people["sam"]).status_code == 403
    assert guarded.post(f"{link}/purge", token=people["tina"]).status_code == 204


def test_corrected_problem_is_rejudged_and_both_scores_remain(
    guarded: Site, people: dict[str, str]
) -> None:
    put_problem(guarded, people["tina"])
    tasks = [submit(guarded, people[name]) for name in ("sam", "tom")]
    for _ in tasks:
        finish_with_points(guarded, 40, Verdict.WRONG_ANSWER)
    assert put_problem(guarded, people["tina"])["version"] == 2
    path = f"{PROBLEMS}/sum"
    batch = guarded.post(f"{path}/rejudge", json={"user": "sam"}, token=people["tina"])
    assert (batch.status_code, (batch.json or {})["total"]) == (201, 1)
    finish_with_points(guarded, 100)

    def scores(name: str = "tina") -> dict[str, Any]:
        body = guarded.get(f"{path}/scores", token=people[name]).json or {}
        return {item["user"]: (item["score"], item["versions"]) for item in body["items"]}

    assert scores() == {"sam": (100, {"1": 40, "2": 100}), "tom": (40, {"1": 40})}
    assert scores("tom") == {"tom": (40, {"1": 40})}
    back = guarded.call("PATCH", path, json={"version": 1}, token=people["tina"])
    assert (back.json or {})["version"] == 1
    assert scores()["sam"][0] == 40
    guarded.call("PATCH", path, json={"version": 2}, token=people["tina"])
    rest = guarded.post(f"{path}/rejudge", json={}, token=people["tina"])
    assert (rest.json or {})["total"] == 1
    finish_with_points(guarded, 100)
    again = guarded.post(f"{path}/rejudge", json={}, token=people["tina"])
    assert (again.status_code, "has judged everything" in again.text) == (409, True)
    new = guarded.get(f"{path}/submissions?user=sam", token=people["tina"]).json or {}
    task = guarded.get(f"/api/v1/tasks/{new['items'][0]['id']}", token=people["sam"]).json or {}
    assert (task["retry_of"], task["problem_version"]) == (tasks[0]["id"], 2)


def test_case_packs_live_as_long_as_the_problem_and_are_backed_up(
    guarded: Site, people: dict[str, str], tmp_path: Path
) -> None:
    put_problem(guarded, people["tina"])
    put_problem(guarded, people["tina"])
    packs = [
        ProblemStub(guarded.judicator.channel).get_problem("sum", n, "").case_pack.pack.digest
        for n in (1, 2)
    ]
    store, blobs = guarded.store, guarded.judicator.context.blobs
    sweep = SweepBlobs(
        store, blobs, SystemClock(), grace=1.0, get_roots=guarded.judicator.extensions.blob_roots
    )
    sweep.run(store.now() + 9)
    assert {*packs} <= {*blobs.digests()}
    assert store.scan_prefix("problem")
    with (tmp_path / "backup").open("wb") as out:
        backup.write_backup(store, blobs, out, "1")
    new, new_blobs = MemoryStore(SystemClock()), MemoryBlobs(SystemClock())
    backup.restore_backup(tmp_path / "backup", new, new_blobs)
    assert new.scan_prefix("problem") == store.scan_prefix("problem")
    assert [new_blobs.size_for(digest, UserName("tina")) is not None for digest in packs] == [
        True
    ] * 2
    guarded.call("DELETE", f"{PROBLEMS}/sum", token=people["tina"])
    sweep.run(store.now() + 9)
    assert {*packs}.isdisjoint(blobs.digests())


def test_a_submission_whose_runs_differ_is_unstable(guarded: Site, people: dict[str, str]) -> None:
    put_problem(guarded, people["tina"], redundancy={"min_quorum": 3, "distinct": "none"})
    task = submit(guarded, people["sam"])
    for points in (100, 40, 100):
        finish_with_points(guarded, points, Verdict.OK if points == 100 else Verdict.WRONG_ANSWER)
    body = guarded.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (body["score"], body["unstable"]) == (100, True)
    task = submit(guarded, people["sam"])
    for _ in range(3):
        finish_with_points(guarded, 100)
    body = guarded.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (body["score"], body["unstable"]) == (100, False)


def test_nobody_gets_more_attempts_by_cancelling_and_retrying(
    guarded: Site, people: dict[str, str]
) -> None:
    sam = people["sam"]
    put_problem(guarded, people["tina"], max_attempts=1)
    link = submit(guarded, sam)["links"]["self"]
    guarded.call("DELETE", link, token=sam)
    created = guarded.post(f"{PROBLEMS}/sum/submissions", json=[PROGRAM], token=sam).json or {}
    finish_with_points(guarded, 40, Verdict.WRONG_ANSWER)
    for path in (link, f"/api/v1/batches/{created['id']}", f"/batches/{created['id']}"):
        assert guarded.post(f"{path}/retry", token=sam).status_code == 403, path
    assert guarded.post(f"{link}/retry", token=people["tina"]).status_code == 201


def test_a_stream_that_began_in_time_takes_no_late_programs(
    guarded: Site, people: dict[str, str]
) -> None:
    clock, extensions = OffsetClock(), guarded.app.extensions
    extensions["accord"] = msgspec.structs.replace(extensions["accord"], clock=clock)
    put_problem(guarded, people["tina"], closes=clock.now() + 3600)

    class Late(io.BytesIO):
        def readinto(self, buffer: Any) -> int:
            clock.ahead = 7200
            return super().readinto(buffer)

    for kind, status in ((io.BytesIO, 201), (Late, 403)):
        sent = {"input_stream": kind(msgspec.json.encode(PROGRAM)), "content_type": NDJSON_TYPE}
        response = guarded.post(f"{PROBLEMS}/sum/submissions", token=people["sam"], **sent)
        assert response.status_code == status


def test_problem_size_and_audience_are_limited(guarded: Site, people: dict[str, str]) -> None:
    for changes in (
        {"groups": [{"cases": [{"expected": ""}] * 5001}] * 2},
        {"audience": {"users": ["x" * 65]}},
        {"audience": {"users": ["x"] * 1001}},
    ):
        response = guarded.call("PUT", f"{PROBLEMS}/sum", json=SUM | changes, token=people["tom"])
        assert response.status_code == 422
    put_problem(guarded, people["tom"], audience={"users": ["sam"]})
    (listed,) = ProblemStub(guarded.judicator.channel).list_problems(ProblemQuery()).items
    assert (listed.audience.users, listed.blobs) == ((), ())
