"""Problems over HTTP: creation by teachers, submissions and rejudging."""

from __future__ import annotations

import html
import io
import itertools
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.apps.problems.client import ProblemStub
from accord.apps.problems.model.problem import ProblemQuery
from accord.core.grading.cases import combine_case_results
from accord.core.model.ids import UserName
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.user import Role
from accord.gateway.http.parsing import NDJSON_TYPE
from accord.stores import backup
from accord.system.clock import SystemClock
from tests.support.memory import MemoryBlobs, MemoryStore
from tests.support.site import Site
from tests.support.suites.blobs_suite import sweep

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
_program_numbers = itertools.count()


def new_program() -> dict[str, str]:
    """Return a program that differs from all earlier ones, so that it uses an attempt."""
    return {**PROGRAM, "source": f"{PROGRAM['source']}  # {next(_program_numbers)}"}


def put_problem(site: Site, token: str, name: str = "sum", **changes: Any) -> dict[str, Any]:
    response = site.call("PUT", f"{PROBLEMS}/{name}", json=SUM | changes, token=token)
    assert response.status_code == 201, response.text
    return response.json or {}


def assign(site: Site, token: str, name: str = "sum", **rules: Any) -> None:
    """Store a problem, and assign it to Sam in the course algo."""
    put_problem(site, token, name, audience={})
    site.call("PUT", "/api/v1/courses/algo", json={"students": ["sam"]}, token=token)
    response = site.call("PUT", f"/api/v1/courses/algo/assignments/{name}", json=rules, token=token)
    assert response.status_code == 200, response.text


def submit(site: Site, token: str, name: str = "sum") -> dict[str, Any]:
    response = site.post(f"{PROBLEMS}/{name}/submissions", json=new_program(), token=token)
    assert response.status_code == 201, response.text
    return response.json or {}


def make_scored_result(points: float, verdict: Verdict, case_count: int = 2) -> Result:
    cases = [CaseResult(verdict=verdict, exit_code=0, wall_time=0.1)] * case_count
    steps = [StepResult(exit_code=0, wall_time=0.1)] * case_count
    result = combine_case_results(None, cases, steps, EMPTY_CONTENT, EMPTY_CONTENT)
    return msgspec.structs.replace(result, points=points)


def finish_with_points(site: Site, points: float, verdict: Verdict = Verdict.OK) -> None:
    """Act as an executor that awards these points."""
    site.executor.finish(site.executor.take(), make_scored_result(points, verdict))


@pytest.fixture
def people(auth_site: Site) -> dict[str, str]:
    roles = {"tina": Role.TEACHER, "tom": Role.TEACHER, "sam": Role.SUBMITTER, "root": Role.ADMIN}
    return {name: auth_site.token(name, role) for name, role in roles.items()}


def test_a_program_is_submitted_to_a_problem_and_gets_its_score(
    auth_site: Site, people: dict[str, str]
) -> None:
    created = put_problem(auth_site, people["tina"])
    assert (created["version"], created["max_score"]) == (1, 100)
    problem = auth_site.get(f"{PROBLEMS}/sum", token=people["sam"]).json or {}
    assert problem["statement"] == "Add the numbers."
    assert [item["stdin"] for item in problem["samples"]] == ["1 2\n"]
    task = submit(auth_site, people["sam"])
    assert (task["problem"], task["problem_version"], task["score"]) == ("sum", 1, None)
    finish_with_points(auth_site, 40, Verdict.WRONG_ANSWER)
    done = auth_site.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (done["status"], done["score"], done["max_score"]) == ("wrong_answer", 40, 100)


def test_only_teachers_create_problems_and_only_the_owner_changes_one(
    auth_site: Site, people: dict[str, str]
) -> None:
    put_problem(auth_site, people["tina"])
    path = f"{PROBLEMS}/sum"
    assert auth_site.call("PUT", path, json=SUM, token=people["sam"]).status_code == 403
    for method, body in (("DELETE", None), ("PATCH", {"version": 1})):
        for name in ("sam", "tom"):
            response = auth_site.call(method, path, json=body, token=people[name])
            assert response.status_code == 403, (method, name)
    changed = put_problem(auth_site, people["root"], title="Better")
    assert (changed["version"], changed["owner"]) == (2, "tina")
    assert auth_site.call("DELETE", path, token=people["tina"]).status_code == 204
    assert auth_site.get(path, token=people["tina"]).status_code == 404
    his = put_problem(auth_site, people["tom"])
    assert his["name"] == "sum@tom", "or else he would get what was submitted to her"
    assert put_problem(auth_site, people["tina"])["version"] == 3  # numbers are not given twice


def test_a_problem_is_seen_by_its_audience_from_when_it_opens(
    auth_site: Site, people: dict[str, str]
) -> None:
    put_problem(auth_site, people["tina"], "mine", audience={})
    put_problem(auth_site, people["tina"], "sams", audience={"users": ["sam"]})
    assign(auth_site, people["tina"], "later", opens=4e9)
    assign(auth_site, people["tina"], "closed", closes=1.0)

    def listed(name: str, query: str = "") -> list[str]:
        response = auth_site.get(f"{PROBLEMS}{query}", token=people[name])
        return [item["name"] for item in (response.json or {})["items"]]

    assert listed("tina") == listed("root") == ["closed", "later", "mine", "sams"]
    assert listed("sam") == ["closed", "sams"]
    assert listed("tom") == []
    assert listed("tina", "?search=MIN&limit=1") == ["mine"]
    assert listed("tina", "?cursor=later&limit=1") == ["mine"]
    for name in ("mine", "later", "none"):
        response = auth_site.post(
            f"{PROBLEMS}/{name}/submissions", json=PROGRAM, token=people["sam"]
        )
        assert response.status_code == 404, name
    closed = auth_site.post(f"{PROBLEMS}/closed/submissions", json=PROGRAM, token=people["sam"])
    assert closed.status_code == 403


def test_case_without_expected_output_is_rejected(auth_site: Site, people: dict[str, str]) -> None:
    groups = [{"cases": [{"stdin": "1", "expected": "1"}, {"stdin": "2"}]}]
    response = auth_site.call("PUT", f"{PROBLEMS}/a", json={"groups": groups}, token=people["tina"])
    assert response.status_code == 422
    assert "The test 2 has no answer" in response.text
    assert (response.json or {})["field"] == "groups.0.cases.1.expected"


@pytest.mark.parametrize(("command", "status"), [("python3 -O main.py", 201), ("a && b", 422)])
def test_a_command_must_take_the_arguments_of_the_test_cases(
    auth_site: Site, people: dict[str, str], command: str, status: int
) -> None:
    groups = [{"cases": [{"args": ["x"], "expected": "1"}]}]
    problem = {"groups": groups, "commands": {"python": command}}
    response = auth_site.call("PUT", f"{PROBLEMS}/sum", json=problem, token=people["tina"])
    assert response.status_code == status
    assert status == 201 or (response.json or {})["field"] == "commands.python"


def test_a_sample_shows_its_arguments_files_and_exit_code(
    auth_site: Site, people: dict[str, str]
) -> None:
    files = {"notes.txt": "my notes", "long.txt": "x" * 100_000}
    sample = {"args": ["-v", "a b"], "files": files, "expected": "", "exit_code": 3}
    hidden = {"args": ["classified"], "files": {"classified": ""}, "expected": ""}
    groups = [{"sample": True, "cases": [sample]}, {"cases": [hidden]}]
    put_problem(auth_site, people["tina"], groups=groups)

    (shown,) = auth_site.get(f"{PROBLEMS}/sum", token=people["sam"]).get_json()["samples"]
    page = html.unescape(auth_site.get("/problems/sum", token=people["sam"]).text)

    assert shown == sample | {"name": "", "stdin": None, "files": files | {"long.txt": None}}
    for text in ("-v 'a b'", "my notes", "long.txt", "exit code 3"):
        assert text in page
    assert "classified" not in page


def test_the_problem_decides_all_but_the_program(auth_site: Site, people: dict[str, str]) -> None:
    assign(auth_site, people["tina"], max_attempts=1)
    put_problem(auth_site, people["tina"], languages=["python"], limits={"wall": 2})
    path = f"{PROBLEMS}/sum/submissions"

    changes: list[dict[str, Any]] = [
        {"limits": {"wall": 9}},
        {"outputs": ["**"]},
        {"language": "c"},
        {"case_pack": {}},
    ]
    for change in changes:
        response = auth_site.post(path, json=PROGRAM | change, token=people["sam"])
        assert response.status_code == 422, change

    task = submit(auth_site, people["sam"])
    assert task["spec"]["execute"]["limits"]["wall"] == 2
    again = auth_site.post(path, json=PROGRAM, token=people["sam"])
    assert (again.status_code, "1 program" in again.text) == (403, True)

    site_wide = auth_site.post(
        "/api/v1/tasks", json=PROGRAM | {"case_pack": {}}, token=people["sam"]
    )
    assert site_wide.status_code == 422


def test_a_list_of_programs_makes_a_batch(auth_site: Site, people: dict[str, str]) -> None:
    put_problem(auth_site, people["tina"])
    path = f"{PROBLEMS}/sum/submissions"
    batch = auth_site.post(path, json=[PROGRAM] * 3, token=people["sam"])
    assert (batch.status_code, (batch.json or {})["total"]) == (201, 3)
    lines = b"\n".join([msgspec.json.encode(PROGRAM)] * 2)
    streamed = auth_site.post(
        path, data=lines, content_type="application/x-ndjson", token=people["sam"]
    )
    assert (streamed.status_code, (streamed.json or {})["total"]) == (201, 2)
    listed = auth_site.get(path, token=people["sam"]).json or {}
    assert listed["total"] == 5
    assert {item["problem"] for item in listed["items"]} == {"sum"}


def test_internal_failure_has_no_score_and_uses_no_attempt(
    auth_site: Site, people: dict[str, str]
) -> None:
    assign(auth_site, people["tina"], max_attempts=1)
    task = submit(auth_site, people["sam"])
    broken = Failure(error_class=ErrorClass.BAD_INPUT, message="The checker died on 3 4.")
    auth_site.executor.finish(auth_site.executor.take(), broken)
    body = auth_site.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (body["status"], body["score"]) == ("failed", None)
    retried = auth_site.post(f"{task['links']['self']}/retry", token=people["sam"])
    assert retried.status_code == 201
    finish_with_points(auth_site, 100)
    scores = auth_site.get(f"{PROBLEMS}/sum/scores", token=people["sam"]).json or {}
    assert [(item["score"], item["attempts"]) for item in scores["items"]] == [(100, 1)]
    again = auth_site.post(f"/api/v1/tasks/{(retried.json or {})['id']}/retry", token=people["sam"])
    assert again.status_code == 403  # it was judged


def test_nobody_gets_an_attempt_back_by_purging(auth_site: Site, people: dict[str, str]) -> None:
    assign(auth_site, people["tina"], max_attempts=2)
    link = submit(auth_site, people["sam"])["links"]["self"]
    lines = auth_site.post(f"{PROBLEMS}/sum/submissions", json=[PROGRAM], token=people["sam"])
    batch = f"/api/v1/batches/{(lines.json or {})['id']}"
    for _ in range(2):
        finish_with_points(auth_site, 40, Verdict.WRONG_ANSWER)
    assert (auth_site.get(f"{batch}?wait=5", token=people["sam"]).json or {})["status"] == "done"
    for path in (link, batch):
        assert auth_site.post(f"{path}/purge", token=people["sam"]).status_code == 403
    assert auth_site.post(f"{link}/purge", token=people["tina"]).status_code == 204


def test_rejudge_names_the_submissions_whose_files_have_expired(
    auth_site: Site, people: dict[str, str]
) -> None:
    put_problem(auth_site, people["tina"])
    program = {**PROGRAM, "source": "#" * 20_000}
    large = auth_site.post(
        f"{PROBLEMS}/sum/submissions", json=program, token=people["sam"]
    ).get_json()
    submit(auth_site, people["tom"])
    for _ in range(2):
        finish_with_points(auth_site, 100)
    sweep(auth_site.judicator.context.blobs, [], float("inf"), 0)
    put_problem(auth_site, people["tina"])
    assert (
        large["id"] in auth_site.post(f"{PROBLEMS}/sum/rejudge", json={}, token=people["tina"]).text
    )
    assert auth_site.executor.take().task.user == "tom"


def test_a_student_is_judged_and_rejudged_with_the_owners_large_comparator(
    auth_site: Site, people: dict[str, str]
) -> None:
    comparator = {"type": "program", "language": "python", "source": "#" * 20_000}
    put_problem(auth_site, people["tina"], redundancy={"comparator": comparator})
    submit(auth_site, people["sam"])
    finish_with_points(auth_site, 100)
    put_problem(auth_site, people["tina"], redundancy={"comparator": comparator}, title="New")
    auth_site.post(f"{PROBLEMS}/sum/rejudge", json={}, token=people["tina"])
    assert auth_site.executor.take().task.user == "sam"


def test_corrected_problem_is_rejudged_and_both_scores_remain(
    auth_site: Site, people: dict[str, str]
) -> None:
    put_problem(auth_site, people["tina"])
    tasks = [submit(auth_site, people[name]) for name in ("sam", "tom")]
    for _ in tasks:
        finish_with_points(auth_site, 40, Verdict.WRONG_ANSWER)
    assert put_problem(auth_site, people["tina"])["version"] == 2
    path = f"{PROBLEMS}/sum"
    batch = auth_site.post(f"{path}/rejudge", json={"user": "sam"}, token=people["tina"])
    assert (batch.status_code, (batch.json or {})["total"]) == (201, 1)
    finish_with_points(auth_site, 100)

    def scores(name: str = "tina") -> dict[str, Any]:
        body = auth_site.get(f"{path}/scores", token=people[name]).json or {}
        return {item["user"]: (item["score"], item["versions"]) for item in body["items"]}

    assert scores() == {"sam": (100, {"1": 40, "2": 100}), "tom": (40, {"1": 40})}
    assert scores("tom") == {"tom": (40, {"1": 40})}
    back = auth_site.call("PATCH", path, json={"version": 1}, token=people["tina"])
    assert (back.json or {})["version"] == 1
    assert scores()["sam"][0] == 40
    auth_site.call("PATCH", path, json={"version": 2}, token=people["tina"])
    rest = auth_site.post(f"{path}/rejudge", json={}, token=people["tina"])
    assert (rest.json or {})["total"] == 1
    finish_with_points(auth_site, 100)
    again = auth_site.post(f"{path}/rejudge", json={}, token=people["tina"])
    assert (again.status_code, "has judged everything" in again.text) == (409, True)
    new = auth_site.get(f"{path}/submissions?user=sam", token=people["tina"]).json or {}
    task = auth_site.get(f"/api/v1/tasks/{new['items'][0]['id']}", token=people["sam"]).json or {}
    assert (task["retry_of"], task["problem_version"]) == (tasks[0]["id"], 2)


def test_case_packs_live_as_long_as_the_problem_and_are_backed_up(
    auth_site: Site, people: dict[str, str], tmp_path: Path
) -> None:
    put_problem(auth_site, people["tina"])
    put_problem(auth_site, people["tina"])
    packs = [
        ProblemStub(auth_site.judicator.channel).get_any_problem("sum", n).case_pack.content.digest
        for n in (1, 2)
    ]
    store, blobs = auth_site.store, auth_site.judicator.context.blobs
    assert store.find_referrers(packs) == {pack: {"tina"} for pack in packs}
    assert store.scan_prefix("problem")
    with (tmp_path / "backup").open("wb") as out:
        backup.write_backup(store, blobs, out, "1")
    new, new_blobs = MemoryStore(SystemClock()), MemoryBlobs(SystemClock())
    backup.restore_backup(tmp_path / "backup", new, new_blobs)
    assert new.scan_prefix("problem") == store.scan_prefix("problem")
    assert [new_blobs.size_for(digest, UserName("tina")) is not None for digest in packs] == [
        True
    ] * 2
    auth_site.call("DELETE", f"{PROBLEMS}/sum", token=people["tina"])
    assert store.find_referrers(packs) == {}


def test_a_submission_whose_runs_differ_is_unstable(
    auth_site: Site, people: dict[str, str]
) -> None:
    put_problem(auth_site, people["tina"], redundancy={"min_quorum": 3, "distinct": "none"})
    task = submit(auth_site, people["sam"])
    for points in (100, 40, 100):
        finish_with_points(auth_site, points, Verdict.OK if points == 100 else Verdict.WRONG_ANSWER)
    body = auth_site.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (body["score"], body["unstable"]) == (100, True)
    task = submit(auth_site, people["sam"])
    for _ in range(3):
        finish_with_points(auth_site, 100)
    body = auth_site.get(task["links"]["self"], token=people["sam"]).json or {}
    assert (body["score"], body["unstable"]) == (100, False)


def test_nobody_gets_more_attempts_by_cancelling_and_retrying(
    auth_site: Site, people: dict[str, str]
) -> None:
    sam = people["sam"]
    assign(auth_site, people["tina"], max_attempts=1)
    link = submit(auth_site, sam)["links"]["self"]
    auth_site.call("DELETE", link, token=sam)
    created = auth_site.post(f"{PROBLEMS}/sum/submissions", json=[PROGRAM], token=sam).json or {}
    finish_with_points(auth_site, 40, Verdict.WRONG_ANSWER)
    for path in (link, f"/api/v1/batches/{created['id']}", f"/batches/{created['id']}"):
        assert auth_site.post(f"{path}/retry", token=sam).status_code == 403, path
    assert auth_site.post(f"{link}/retry", token=people["tina"]).status_code == 201


def test_a_stream_that_began_in_time_takes_no_late_programs(
    auth_site: Site, people: dict[str, str]
) -> None:
    assign(auth_site, people["tina"], closes=auth_site.store.now() + 3600)

    class Late(io.BytesIO):
        def readinto(self, buffer: Any) -> int:
            auth_site.pass_time(7200)
            return super().readinto(buffer)

    for kind, status in ((io.BytesIO, 201), (Late, 403)):
        sent = {"input_stream": kind(msgspec.json.encode(PROGRAM)), "content_type": NDJSON_TYPE}
        response = auth_site.post(f"{PROBLEMS}/sum/submissions", token=people["sam"], **sent)
        assert response.status_code == status


def test_problem_size_and_audience_are_limited(auth_site: Site, people: dict[str, str]) -> None:
    for changes in (
        {"groups": [{"cases": [{"expected": ""}] * 5001}] * 2},
        {"audience": {"users": ["x" * 65]}},
        {"audience": {"users": ["x"] * 1001}},
    ):
        response = auth_site.call("PUT", f"{PROBLEMS}/sum", json=SUM | changes, token=people["tom"])
        assert response.status_code == 422
    put_problem(auth_site, people["tom"], audience={"users": ["sam"]})
    (listed,) = ProblemStub(auth_site.judicator.channel).list_all_problems(ProblemQuery()).items
    assert (listed.audience.users, listed.blobs) == ((), ())


def test_large_audiences_cannot_slow_down_every_listing(
    auth_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accord.apps.problems.catalog.handler.MAX_EXCESS_BYTES_PER_OWNER", 3000)
    tina, users = auth_site.token("tina", Role.TEACHER), [f"{'u' * 28}{n}" for n in range(100)]

    def put(name: str, count: int) -> int:
        body = {"audience": {"users": users[:count]}, "groups": [{"cases": [{"expected": "1"}]}]}
        return auth_site.call("PUT", f"{PROBLEMS}/{name}", json=body, token=tina).status_code // 100

    assert [put("a", 100), put("a", 100), put("b", 100), put("b", 1)] == [2, 2, 4, 2]
