"""Courses over HTTP: people and their tokens, who sees what, and scores."""

from __future__ import annotations

from typing import Any

import pytest

from accord.apps.problems import course_handler
from accord.apps.problems.course_model import table_of
from accord.core.model.errors import Invalid
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.test_api import SUM, judge, put, submit

COURSES = "/api/v1/courses"


@pytest.fixture
def teachers(guarded: Site) -> dict[str, str]:
    """Tokens of two teachers and an administrator."""
    roles = {"tina": Role.TEACHER, "tom": Role.TEACHER, "root": Role.ADMIN}
    return {name: guarded.token(name, role) for name, role in roles.items()}


def enrol(site: Site, token: str, *people: str, **more: Any) -> dict[str, str | None]:
    """Add people to the course; their new tokens."""
    answer = site.post(f"{COURSES}/algo/people", json={"people": people, **more}, token=token)
    assert answer.status_code == 201, answer.text
    return {one["user"]: one["token"] for one in (answer.json or {})["items"]}


def change(site: Site, token: str, **fields: Any) -> dict[str, Any]:
    """Change the course."""
    answer = site.call("PUT", f"{COURSES}/algo", json=fields, token=token)
    assert answer.status_code == 200, answer.text
    return answer.json or {}


def test_people_get_a_token_once_and_see_the_problems_of_their_course(
    guarded: Site, teachers: dict[str, str]
) -> None:
    tina = teachers["tina"]
    put(guarded, tina, audience={})
    tokens = enrol(guarded, tina, "sam", "zoe")
    sam = tokens["sam"]
    assert guarded.get("/api/v1/problems/sum", token=sam).status_code == 404
    change(guarded, tina, title="Algorithms", problems=["sum"])
    assert guarded.get("/api/v1/problems/sum", token=sam).status_code == 200
    assert enrol(guarded, tina, "sam", "ann").keys() == {"sam", "ann"}
    assert enrol(guarded, tina, "sam")["sam"] is None
    (seen,) = (guarded.get(COURSES, token=sam).json or {})["items"]
    assert (seen["title"], seen["people"], seen["problems"]) == ("Algorithms", None, ["sum"])
    new = enrol(guarded, tina, "sam", again=True)["sam"]
    assert (new is None, new == sam) == (False, False)


def test_only_its_teachers_change_a_course(guarded: Site, teachers: dict[str, str]) -> None:
    sam = enrol(guarded, teachers["tina"], "sam")["sam"]
    for token in (sam, teachers["tom"]):
        people = {"people": ["eve"]}
        assert guarded.call("PUT", f"{COURSES}/algo", json={}, token=token).status_code == 403
        assert guarded.post(f"{COURSES}/algo/people", json=people, token=token).status_code == 403
        assert guarded.call("DELETE", f"{COURSES}/algo", token=token).status_code in {403, 404}
    assert guarded.get(f"{COURSES}/algo", token=teachers["tom"]).status_code == 404
    change(guarded, teachers["tina"], teachers=["tom"])
    assert change(guarded, teachers["tom"])["people"] == ["sam"]
    change(guarded, teachers["root"], title="Of an administrator")
    assert guarded.call("DELETE", f"{COURSES}/algo", token=teachers["tina"]).status_code == 204


def test_a_course_has_problems_of_its_teachers_alone(
    guarded: Site, teachers: dict[str, str]
) -> None:
    put(guarded, teachers["tom"])
    for name in ("sum", "none"):  # else a teacher would see what others submit to somebody else
        asked = {"json": {"problems": [name]}, "token": teachers["tina"]}
        assert guarded.call("PUT", f"{COURSES}/algo", **asked).status_code == 422
    change(guarded, teachers["tina"], teachers=["tom"])
    asked = {"json": {"problems": ["sum"]}, "token": teachers["tina"]}
    assert guarded.call("PUT", f"{COURSES}/algo", **asked).status_code == 422, "only Tom may"
    change(guarded, teachers["tom"], problems=["sum"])
    change(guarded, teachers["tina"], problems=["sum"], title="Of both")


def test_all_teachers_of_a_course_see_what_is_submitted_to_its_problems(
    guarded: Site, teachers: dict[str, str]
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    put(guarded, tina, audience={"courses": ["algo"]})
    sam = enrol(guarded, tina, "sam")["sam"]
    task = submit(guarded, sam or "")
    judge(guarded, 40, Verdict.WRONG_ANSWER)
    source = f"{task['links']['files']}/source"
    paths = ("/api/v1/problems/sum/submissions", task["links"]["self"], source)
    assert [guarded.get(path, token=tom).status_code for path in paths] == [404] * 3
    change(guarded, tina, teachers=["tom"])
    programs = set()
    for token in (sam, tina, tom):
        with guarded.get(source, token=token) as answer:
            programs.add(answer.data)
    assert len(programs) == 1
    for path in paths[:2]:
        assert guarded.get(path, token=tom).json == guarded.get(path, token=tina).json
    answer = guarded.call("DELETE", "/api/v1/problems/sum", token=tom)
    assert answer.status_code == 403, "the problem stays Tina's"
    change(guarded, tina, teachers=[])
    assert [guarded.get(path, token=tom).status_code for path in paths] == [404] * 3


def test_a_problem_for_a_course_joins_it(guarded: Site, teachers: dict[str, str]) -> None:
    sam = enrol(guarded, teachers["tina"], "sam")["sam"]
    for _ in range(2):
        put(guarded, teachers["tina"], audience={"courses": ["algo"]})
    assert change(guarded, teachers["tina"])["problems"] == ["sum"]
    assert guarded.get("/api/v1/problems/sum", token=sam).status_code == 200
    asked = SUM | {"audience": {"courses": ["algo"]}}
    answer = guarded.call("PUT", "/api/v1/problems/toms", json=asked, token=teachers["tom"])
    assert answer.status_code == 422


def test_scores_are_a_table_of_people_by_problems_and_by_tests(
    guarded: Site, teachers: dict[str, str]
) -> None:
    tina = teachers["tina"]
    put(guarded, tina)
    put(guarded, tina, "other")
    sam, zoe = enrol(guarded, tina, "sam", "zoe").values()
    change(guarded, tina, problems=["other", "sum"])
    assert sam
    task = submit(guarded, sam)
    judge(guarded, 40, Verdict.WRONG_ANSWER)

    def scores(token: str | None, query: str = "") -> Any:
        answer = guarded.get(f"{COURSES}/algo/scores{query}", token=token)
        return answer.json if answer.is_json else answer.text

    assert scores(tina, "?format=csv") == "user,other,sum,total\nsam,,40,40\nzoe,,,0\n"
    assert scores(tina, "?format=csv&problem=sum") == "user,1,2,score\nsam,0,0,40\nzoe,,,\n"
    found = scores(tina)["items"]
    assert found[0]["problems"]["sum"] == {"score": 40, "attempts": 1, "task": task["id"]}
    assert [row["user"] for row in scores(zoe)["items"]] == ["zoe"]
    assert scores(zoe, "?problem=sum")["code"] == "forbidden"


def test_the_name_of_a_deleted_course_brings_neither_its_tokens_nor_its_problems(
    guarded: Site, teachers: dict[str, str]
) -> None:
    tina, tom = teachers["tina"], teachers["tom"]
    put(guarded, tina, audience={"courses": ["algo"]})
    enrol(guarded, tina, "sam")
    guarded.call("DELETE", f"{COURSES}/algo", token=tina)
    guarded.pass_time(1)
    again = {"people": ["sam"], "again": True}
    for _ in ("without a course", "with his own"):
        assert guarded.post(f"{COURSES}/algo/people", json=again, token=tom).status_code == 422
        change(guarded, tom)
    assert guarded.get("/api/v1/problems/sum", token=tom).status_code == 404


@pytest.mark.parametrize(("bound", "most"), [("MOST", 4), ("LARGEST", 4000)])
def test_one_teacher_leaves_room_for_the_courses_of_others(
    guarded: Site, teachers: dict[str, str], monkeypatch: pytest.MonkeyPatch, bound: str, most: int
) -> None:
    monkeypatch.setattr(course_handler, bound, most)
    people = [f"{number:060}" for number in range(10)]
    change(guarded, teachers["tom"], people=people)
    for name, status in (("tom", 422), ("tina", 200)):
        asked = {"json": {"people": people}, "token": teachers[name]}
        assert guarded.call("PUT", f"{COURSES}/more", **asked).status_code == status


def test_a_wide_heading_makes_no_huge_table_of_short_lines() -> None:
    with pytest.raises(Invalid, match="cells"):
        table_of("," * 2000 + "\na" * 2000)
