"""Courses over HTTP: students and their tokens, who sees what, and scores."""

from __future__ import annotations

from typing import Any

import pytest

from accord.apps.problems.courses import handler as course_handler
from accord.apps.problems.model.class_lists import read_class_list
from accord.apps.problems.model.roster import Roster
from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName
from accord.core.model.result import Verdict
from accord.core.model.user import Role, hash_token
from tests.support import pools
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory import MemoryStore
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import (
    SUM,
    assign,
    finish_with_points,
    put_problem,
    submit,
)

COURSES = "/api/v1/courses"


@pytest.fixture
def teachers(auth_site: Site) -> dict[str, str]:
    """Tokens of two teachers and an administrator."""
    roles = {"tina": Role.TEACHER, "tom": Role.TEACHER, "root": Role.ADMIN}
    return {name: auth_site.token(name, role) for name, role in roles.items()}


def enroll(site: Site, token: str, *students: str, **extra: Any) -> dict[str, str | None]:
    """Add students to the course, and return their new tokens."""
    response = site.post(
        f"{COURSES}/algo/students", json={"students": students, **extra}, token=token
    )
    assert response.status_code == 201, response.text
    return {item["user"]: item["token"] for item in (response.json or {})["items"]}


def update_course(site: Site, token: str, **fields: Any) -> dict[str, Any]:
    """Change the course."""
    response = site.call("PUT", f"{COURSES}/algo", json=fields, token=token)
    assert response.status_code == 200, response.text
    return response.json or {}


def test_students_get_a_token_once_and_see_the_problems_of_their_course(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    tina = teachers["tina"]
    put_problem(auth_site, tina, audience={})
    tokens = enroll(auth_site, tina, "sam", "zoe")
    sam = tokens["sam"]
    assert auth_site.get("/api/v1/problems/sum", token=sam).status_code == 404
    update_course(auth_site, tina, title="Algorithms", problems=["sum"])
    assert auth_site.get("/api/v1/problems/sum", token=sam).status_code == 200
    assert enroll(auth_site, tina, "sam", "ann").keys() == {"sam", "ann"}
    assert enroll(auth_site, tina, "sam")["sam"] is None
    (course,) = (auth_site.get(COURSES, token=sam).json or {})["items"]
    assert (course["title"], course["students"], course["problems"]) == (
        "Algorithms",
        None,
        ["sum"],
    )
    new = enroll(auth_site, tina, "sam", reissue=True)["sam"]
    assert (new is None, new == sam) == (False, False)


def test_only_its_teachers_change_a_course(auth_site: Site, teachers: dict[str, str]) -> None:
    sam = enroll(auth_site, teachers["tina"], "sam")["sam"]
    for token in (sam, teachers["tom"]):
        students = {"students": ["eve"]}
        assert auth_site.call("PUT", f"{COURSES}/algo", json={}, token=token).status_code == 403
        assert (
            auth_site.post(f"{COURSES}/algo/students", json=students, token=token).status_code
            == 403
        )
        assert auth_site.call("DELETE", f"{COURSES}/algo", token=token).status_code in {403, 404}
    assert auth_site.get(f"{COURSES}/algo", token=teachers["tom"]).status_code == 404
    update_course(auth_site, teachers["tina"], teachers=["tom"])
    assert auth_site.post(f"{COURSES}/algo/accept", token=teachers["tom"]).status_code == 200
    assert update_course(auth_site, teachers["tom"])["students"] == ["sam"]
    update_course(auth_site, teachers["root"], title="Of an administrator")
    assert auth_site.call("DELETE", f"{COURSES}/algo", token=teachers["tina"]).status_code == 204


def test_course_has_only_problems_of_its_teachers(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    put_problem(auth_site, teachers["tom"])
    for name in ("sum", "none"):  # else a teacher would see what others submit to somebody else
        options = {"json": {"problems": [name]}, "token": teachers["tina"]}
        assert auth_site.call("PUT", f"{COURSES}/algo", **options).status_code == 422
    update_course(auth_site, teachers["tina"], teachers=["tom"])
    assert auth_site.post(f"{COURSES}/algo/accept", token=teachers["tom"]).status_code == 200
    options = {"json": {"problems": ["sum"]}, "token": teachers["tina"]}
    assert auth_site.call("PUT", f"{COURSES}/algo", **options).status_code == 422, "only Tom may"
    update_course(auth_site, teachers["tom"], problems=["sum"])
    update_course(auth_site, teachers["tina"], problems=["sum"], title="Of both")


def test_all_teachers_of_a_course_see_what_is_submitted_to_its_problems(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    put_problem(auth_site, tina, audience={"courses": ["algo"]})
    sam = enroll(auth_site, tina, "sam")["sam"]
    task = submit(auth_site, sam or "")
    finish_with_points(auth_site, 40, Verdict.WRONG_ANSWER)

    source = f"{task['links']['files']}/source"
    paths = ("/api/v1/problems/sum/submissions", task["links"]["self"], source)
    assert [auth_site.get(path, token=tom).status_code for path in paths] == [404] * 3

    update_course(auth_site, tina, teachers=["tom"])
    assert auth_site.post(f"{COURSES}/algo/accept", token=teachers["tom"]).status_code == 200
    programs = set()
    for token in (sam, tina, tom):
        with auth_site.get(source, token=token) as response:
            programs.add(response.data)
    assert len(programs) == 1
    for path in paths[:2]:
        assert auth_site.get(path, token=tom).json == auth_site.get(path, token=tina).json

    response = auth_site.call("DELETE", "/api/v1/problems/sum", token=tom)
    assert response.status_code == 403, "the problem stays Tina's"

    update_course(auth_site, tina, teachers=[])
    assert [auth_site.get(path, token=tom).status_code for path in paths] == [404] * 3


def test_a_problem_for_a_course_joins_it(auth_site: Site, teachers: dict[str, str]) -> None:
    sam = enroll(auth_site, teachers["tina"], "sam")["sam"]
    for _ in range(2):
        put_problem(auth_site, teachers["tina"], audience={"courses": ["algo"]})
    assert update_course(auth_site, teachers["tina"])["problems"] == ["sum"]
    assert auth_site.get("/api/v1/problems/sum", token=sam).status_code == 200
    options = SUM | {"audience": {"courses": ["algo"]}}
    response = auth_site.call("PUT", "/api/v1/problems/toms", json=options, token=teachers["tom"])
    assert response.status_code == 422


def test_scores_are_tabulated_by_problem_and_by_test_case(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    tina = teachers["tina"]
    put_problem(auth_site, tina)
    put_problem(auth_site, tina, "other")
    sam, zoe = enroll(auth_site, tina, "sam", "zoe").values()
    update_course(auth_site, tina, problems=["other", "sum"])
    assert sam
    task = submit(auth_site, sam)
    finish_with_points(auth_site, 40, Verdict.WRONG_ANSWER)

    def scores(token: str | None, query: str = "") -> Any:
        response = auth_site.get(f"{COURSES}/algo/scores{query}", token=token)
        return response.json if response.is_json else response.text

    def first_columns(query: str) -> list[str]:
        text = scores(tina, query)
        assert text.startswith("\N{BYTE ORDER MARK}")  # for Excel
        return [",".join(line.split(",")[:4]) for line in text[1:].splitlines()]

    assert first_columns("?format=csv") == ["user,other,sum,total", "sam,,40,40", "zoe,,,0"]
    assert first_columns("?format=csv&problem=sum") == ["user,1,2,score", "sam,0,0,40", "zoe,,,"]
    rows = scores(tina)["items"]
    assert rows[0]["problems"]["sum"] == {
        "max_score": 100,
        "outdated_submissions": 0,
        "score": 40,
        "state": "",
        "attempts": 1,
        "task": task["id"],
    }
    assert [row["user"] for row in scores(zoe)["items"]] == ["zoe"]
    assert scores(zoe, "?problem=sum")["code"] == "forbidden"


def test_reusing_a_deleted_course_name_inherits_no_tokens_or_problems(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    put_problem(auth_site, tina, audience={"courses": ["algo"]})
    enroll(auth_site, tina, "sam")
    auth_site.call("DELETE", f"{COURSES}/algo", token=tina)
    auth_site.pass_time(1)
    for _ in ("without a course", "with his own"):
        assert enroll(auth_site, tom, "sam", reissue=True).keys() == {"sam@tom"}
        update_course(auth_site, tom)
    assert auth_site.get("/api/v1/problems/sum", token=tom).status_code == 404


@pytest.mark.parametrize(("bound", "maximum"), [("MAX_COURSES", 4), ("MAX_TOTAL_BYTES", 4000)])
def test_one_teacher_cannot_use_up_the_course_capacity(
    auth_site: Site,
    teachers: dict[str, str],
    monkeypatch: pytest.MonkeyPatch,
    bound: str,
    maximum: int,
) -> None:
    monkeypatch.setattr(course_handler, bound, maximum)
    students = [f"{number:060}" for number in range(10)]
    update_course(auth_site, teachers["tom"], students=students)
    for name, status in (("tom", 422), ("tina", 200)):
        options = {"json": {"students": students}, "token": teachers[name]}
        assert auth_site.call("PUT", f"{COURSES}/more", **options).status_code == status


def test_wide_header_with_short_rows_is_rejected() -> None:
    with pytest.raises(Invalid, match="cells"):
        read_class_list(b"user" + b",a" * 2000 + b"\na" * 2000, "class.csv")


def test_naming_a_teacher_gives_nothing_until_they_accept(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    assert update_course(auth_site, tom, teachers=["tina"])["teachers"] == []
    exam = {"json": SUM | {"audience": {"courses": ["algo"]}}, "token": tina}
    assert auth_site.call("PUT", "/api/v1/problems/exam", **exam).status_code == 422
    assert auth_site.post(f"{COURSES}/algo/accept", token=teachers["root"]).status_code == 404
    assert auth_site.get(COURSES, token=tina).json == {"items": [], "invitations": {"algo": "tom"}}
    assert "tom invites you" in auth_site.get("/courses", token=tina).text
    assert auth_site.post("/courses/algo/accept", token=tina).status_code == 303
    assert auth_site.call("PUT", "/api/v1/problems/exam", **exam).status_code == 201


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_token_lives_and_dies_with_the_course_that_issued_it(
    auth_site: Site, teachers: dict[str, str], method: str
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    old = hash_token(enroll(auth_site, tina, "eve")["eve"] or "")
    auth_site.call(method, f"{COURSES}/algo", json={"students": []}, token=tina)
    other = {"json": {"students": ["eve"]}, "token": tom}
    (person,) = (auth_site.post(f"{COURSES}/other/students", **other).json or {})["items"]
    assert (person["user"], person["listed_as"]) == ("eve@tom", "eve")
    assert auth_site.judicator.authenticate(old) is None
    new = hash_token(enroll(auth_site, tina, "eve")["eve"] or "")
    assert auth_site.judicator.authenticate(old) is None
    assert auth_site.judicator.authenticate(new)


def test_listing_a_user_in_a_course_does_not_restrict_them(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    bob = auth_site.token("bob", Role.SUBMITTER)
    assert enroll(auth_site, teachers["tom"], "bob") == {"bob": None}
    assert auth_site.get("/api/v1/executors", token=bob).status_code == 200


@pytest.mark.parametrize("is_listed_first", [False, True])
@pytest.mark.parametrize("audience", [{"courses": ["algo"]}, {"users": ["eve"]}])
def test_creating_a_name_first_gives_nothing_in_another_teachers_course(
    auth_site: Site, teachers: dict[str, str], audience: dict[str, Any], is_listed_first: bool
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    if is_listed_first:
        update_course(auth_site, tina, students=["eve"])
        put_problem(auth_site, tina, audience=audience)
    created = auth_site.post(f"{COURSES}/toms/students", json={"students": ["eve"]}, token=tom)
    known_to_tom = (created.json or {})["items"][0]["token"]
    paths = ["/api/v1/problems/sum", f"{COURSES}/algo"]
    assert [auth_site.get(path, token=known_to_tom).status_code for path in paths] == [404] * 2

    eve = enroll(auth_site, tina, "eve")["eve@tina"]
    assert enroll(auth_site, tina, "eve") == {"eve@tina": None}
    put_problem(auth_site, tina, audience=audience)
    paths.append(submit(auth_site, eve or "")["links"]["self"])
    assert [auth_site.get(path, token=eve).status_code for path in paths] == [200] * 3
    assert [auth_site.get(path, token=known_to_tom).status_code for path in paths] == [404] * 3
    assert (auth_site.get("/api/v1/problems", token=known_to_tom).json or {})["items"] == []
    assert auth_site.get(f"{COURSES}/toms", token=known_to_tom).status_code == 200


def test_taking_the_qualified_name_too_gives_nothing(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    enroll(auth_site, teachers["tom"], "eve", "eve@tina", "bob")
    for method, path in (("POST", f"{COURSES}/hers/students"), ("PUT", f"{COURSES}/hers")):
        options = {"json": {"students": ["eve"]}, "token": teachers["tina"]}
        assert auth_site.call(method, path, **options).status_code == 422
    bob = auth_site.token("bob", Role.SUBMITTER)  # an administrator's token works in every course
    auth_site.call("PUT", f"{COURSES}/hers", json={"students": ["bob"]}, token=teachers["tina"])
    assert auth_site.get(f"{COURSES}/hers", token=bob).status_code == 200


def test_co_teacher_gets_no_token_for_a_student_of_another_course(
    auth_site: Site, teachers: dict[str, str]
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    auth_site.post(f"{COURSES}/private/students", json={"students": ["sam"]}, token=tina)
    enroll(auth_site, tina, "zoe")
    update_course(auth_site, tina, teachers=["tom"])
    auth_site.post(f"{COURSES}/algo/accept", token=tom)
    again = {"students": ["sam"], "reissue": True}
    assert auth_site.post(f"{COURSES}/algo/students", json=again, token=tom).status_code == 422
    auth_site.call("DELETE", f"{COURSES}/private", token=tina)
    assert enroll(auth_site, tom, "sam") == {"sam": None}
    assert enroll(auth_site, tom, "zoe", reissue=True)["zoe"]


def test_teacher_has_a_quota_of_users() -> None:
    courses = course_handler.CourseHandler(
        MemoryStore(FakeClock()), FakeIds(), 2, lambda _user, _size: None
    )
    ann, bob, eve = map(UserName, ("ann", "bob", "eve"))
    courses.enroll("algo", "tom", [ann, bob], False, Roster())
    courses.delete_course("algo")
    with pytest.raises(Invalid, match="max_users_per_teacher"):
        courses.enroll("next", "tom", [eve], False, Roster())
    assert len(courses.enroll("next", "tom", [ann, bob], False, Roster()).tokens) == 2
    assert courses.enroll("other", "tina", [eve], False, Roster()).tokens


@pytest.mark.parametrize(("toolchains", "outdated"), [({}, 0), ({"python": "default"}, 1)])
def test_restoring_the_tests_does_not_restore_a_replaced_toolchain(
    auth_site: Site, toolchains: dict[str, str], outdated: int
) -> None:
    tina = auth_site.token("tina", Role.TEACHER)
    assign(auth_site, tina)
    pools.join(auth_site.judicator, "e", languages={"python": "Python 3.11"})
    submit(auth_site, auth_site.token("sam", Role.SUBMITTER))
    finish_with_points(auth_site, 100)
    put_problem(auth_site, tina, limits={"cpu": 7}, toolchains=toolchains)
    put_problem(auth_site, tina)
    (row,) = (auth_site.get(f"{COURSES}/algo/scores", token=tina).json or {})["items"]
    assert row["problems"]["sum"]["outdated_submissions"] == outdated
