"""Whatever has a course's hidden test cases runs in the pool of that course."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from accord.apps.problems.authoring.local_client import make_local_client
from accord.apps.problems.authoring.packages.package import read_package
from accord.apps.problems.authoring.services import push_package
from accord.apps.problems.authoring.starter import write_starter_package
from accord.core.lifecycle.status import TaskQuery
from accord.core.model.user import Role
from accord.core.scheduling.executor import Isolation
from accord.system.clock import call_in_thread
from tests.support import pools
from tests.support.site import BASE_URL, Site
from tests.unit.apps.problems.catalog.test_api import (
    PROBLEMS,
    PROGRAM,
    assign,
    finish_with_points,
    put_problem,
    submit,
)
from tests.unit.gateway.http.test_auth import ACCEPT_HTML

ASSIGNMENT = "/api/v1/pool-assignments/exam/courses/algo"
FOR_ALGO = {"Accord-Courses": "algo"}


@pytest.fixture
def tina(auth_site: Site) -> str:
    token = auth_site.token("tina", Role.TEACHER)
    assign(auth_site, token)
    return token


@pytest.fixture
def sam(auth_site: Site) -> str:
    return auth_site.token("sam", Role.SUBMITTER)


def newest_pool(site: Site) -> str:
    (summary,) = site.judicator.search(TaskQuery(limit=1)).items
    return site.judicator.get(summary.id).task.pool


def test_everything_with_the_hidden_cases_follows_the_course(
    auth_site: Site, tina: str, sam: str
) -> None:
    pools.assign(auth_site.judicator, "lab", "sam")
    submit(auth_site, sam)
    assert newest_pool(auth_site) == "", "the pool of the student does not count"
    finish_with_points(auth_site, 40)
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    put_problem(auth_site, tina, audience={}, limits={"cpu": 3})
    assert auth_site.post(f"{PROBLEMS}/sum/rejudge", json={}, token=tina).status_code < 300
    assert newest_pool(auth_site) == "exam"
    for token in (sam, tina):
        auth_site.submit(token)
        assert newest_pool(auth_site) == ("lab" if token == sam else "")
        submit(auth_site, token)
        assert newest_pool(auth_site) == "exam"


def test_only_its_teachers_can_run_a_task_for_a_course(
    auth_site: Site, tina: str, sam: str
) -> None:
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    tom = auth_site.token("tom", Role.TEACHER)
    for token, status in ((sam, 403), (tom, 422), (tina, 201)):
        response = auth_site.post(
            "/api/v1/tasks", json=PROGRAM, headers={"Accord-Courses": "algo"}, token=token
        )
        assert response.status_code == status
    assert newest_pool(auth_site) == "exam"


@pytest.mark.parametrize(("name", "audience"), [("new", {"courses": ["algo"]}), ("sum", None)])
def test_push_runs_in_the_pool_of_the_course(
    auth_site: Site, tina: str, tmp_path: Path, name: str, audience: dict[str, list[str]] | None
) -> None:
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    exam = pools.join(auth_site.judicator, "e", "exam", languages={"python": "Python 3.11"})
    write_starter_package(tmp_path / "package")
    headers = {"Authorization": f"Bearer {tina}"}
    with auth_site.app.test_request_context(base_url=BASE_URL, headers=headers):
        client = make_local_client()
    package = read_package(tmp_path / "package")
    push = call_in_thread(lambda: push_package(client, name, package, audience))
    trials = []
    while not push.done():
        for run in exam.poll(vacant=1, wait=0.05).assign:
            trials.append(run.task.id)
            auth_site.judicator.cancel(run.task.id)
            exam.finish(run, killed=True)
    assert trials
    assert {task.id for task in auth_site.judicator.search(TaskQuery()).items} <= {*trials}


def test_administrator_assigns_a_course_and_the_website_shows_it(
    auth_site: Site, tina: str
) -> None:
    root = auth_site.token("root", Role.ADMIN)
    assert auth_site.call("PUT", ASSIGNMENT, token=root).status_code == 404
    pools.join(auth_site.judicator, "e", "exam")

    for method, path in (
        ("PUT", ASSIGNMENT),
        ("DELETE", ASSIGNMENT),
        ("GET", "/api/v1/pool-assignments"),
        ("POST", "/api/v1/pool-assignments/exam/open"),
    ):
        assert auth_site.call(method, path, token=tina).status_code == 403

    auth_site.call("PUT", "/api/v1/pool-assignments/exam/users/tina", token=root)
    listed = auth_site.call("PUT", ASSIGNMENT, token=root).json
    assert listed == {
        "items": [
            {
                "name": "exam",
                "users": ["tina"],
                "courses": ["algo"],
                "executors": ["e"],
                "is_dedicated": True,
            }
        ],
        "warning": "",
    }

    for page, text in (
        ("/executors", "course algo"),
        ("/users", "Pool exam"),
        ("/courses/algo", "pool exam"),
    ):
        assert text in auth_site.get(page, token=root, headers=ACCEPT_HTML).text

    assert auth_site.call("DELETE", ASSIGNMENT, token=root).status_code == 200
    assert not auth_site.judicator.pool_assignments().courses


def test_uploaded_package_is_read_in_the_pool_of_the_course(auth_site: Site, tina: str) -> None:
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    executor = pools.join(auth_site.judicator, "e", "exam", languages={"python": "Python 3.11"})
    form = {"course": "algo", "packages": (io.BytesIO(b"hidden cases"), "new.zip")}
    upload = call_in_thread(lambda: auth_site.post("/upload-problem", data=form, token=tina).text)
    while not (tasks := auth_site.judicator.search(TaskQuery()).items):
        assert not upload.done()
        executor.poll(vacant=0, wait=0.05)
    pool = newest_pool(auth_site)
    auth_site.judicator.cancel(tasks[0].id)
    upload.result()
    assert pool == "exam"


def test_new_problem_pins_a_toolchain_of_the_pool(auth_site: Site, tina: str) -> None:
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    pools.join(auth_site.judicator, "liar", slots=1000, languages={"python": "Python 9.9"})
    pools.join(auth_site.judicator, "e", "exam", languages={"python": "Python 3.11"})
    put_problem(
        auth_site, tina, "new", audience={"courses": ["algo"]}, toolchains={"python": "default"}
    )
    pins = auth_site.judicator.context.toolchains.read_pins("new")
    assert pins["python"].version == "Python 3.11"


def test_teacher_cannot_draw_a_problem_of_another_course_into_their_pool(
    auth_site: Site, tina: str
) -> None:
    tom = auth_site.token("tom", Role.TEACHER)
    auth_site.call("PUT", "/api/v1/courses/art", json={}, token=tom)
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    pools.assign(auth_site.judicator, "lab", "art", "course")
    put_problem(auth_site, tina, audience={"everyone": True})
    headers = {"Accord-Courses": "art"}
    auth_site.post(f"{PROBLEMS}/sum/submissions", json=PROGRAM, headers=headers, token=tom)
    assert not pools.poll_ids(pools.join(auth_site.judicator, "own", "lab"))


def test_outsider_cannot_enter_the_pool_through_a_shared_problem(
    auth_site: Site, tina: str, sam: str
) -> None:
    eve = auth_site.token("eve", Role.SUBMITTER)
    put_problem(auth_site, tina, audience={"everyone": True})
    submit(auth_site, eve)
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    response = auth_site.post(f"{PROBLEMS}/sum/submissions", json=PROGRAM, token=eve)
    assert response.status_code == 403
    assert "only its members" in response.text
    for token in (sam, auth_site.token("root", Role.ADMIN)):
        submit(auth_site, token)
        assert newest_pool(auth_site) == "exam"


@pytest.mark.parametrize("is_submission", [False, True], ids=["task", "submission"])
def test_former_teacher_cannot_enter_the_pool_by_a_retry(
    auth_site: Site, is_submission: bool
) -> None:
    tom, tina = (auth_site.token(name, Role.TEACHER) for name in ("tom", "tina"))
    assign(auth_site, tom)
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    path = "/api/v1/courses/algo/assignments/sum/submissions" if is_submission else "/api/v1/tasks"
    response = auth_site.post(path, json=PROGRAM, headers=FOR_ALGO, token=tom)
    task_id = (response.json or {})["id"]
    auth_site.judicator.cancel(task_id)
    root = auth_site.token("root", Role.ADMIN)
    auth_site.call("DELETE", ASSIGNMENT, token=root)
    assert auth_site.call("DELETE", "/api/v1/courses/algo", token=tom).status_code == 204
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    retry = f"/api/v1/tasks/{task_id}/retry"
    assert auth_site.post(retry, token=tom).status_code == 403
    auth_site.call("PUT", "/api/v1/courses/algo", json={}, token=tina)
    assert auth_site.post(retry, token=tom).status_code == 403


def test_a_course_cannot_leave_its_pool_to_the_next_one_of_its_name(
    auth_site: Site, tina: str
) -> None:
    pools.assign(auth_site.judicator, "exam", "algo", "course")

    refusal = auth_site.call("DELETE", "/api/v1/courses/algo", token=tina)

    assert refusal.status_code == 422
    assert "pool unassign exam --course algo" in refusal.text
    assert auth_site.call("GET", "/api/v1/courses/algo", token=tina).status_code == 200


def test_task_for_a_future_course_does_not_follow_it_into_its_pool(auth_site: Site) -> None:
    tom = auth_site.token("tom", Role.TEACHER)
    auth_site.post("/api/v1/tasks", json=PROGRAM, headers=FOR_ALGO, token=tom)
    assign(auth_site, auth_site.token("tina", Role.TEACHER))
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    auth_site.judicator.leader.pool_jobs.step()
    assert not pools.poll_ids(pools.join(auth_site.judicator, "e", "exam"))
    assert newest_pool(auth_site) == ""


@pytest.mark.parametrize("weak_pool", ["exam", ""])
def test_exam_is_refused_if_its_own_pool_has_no_cgroups(
    auth_site: Site, tina: str, weak_pool: str
) -> None:
    pools.assign(auth_site.judicator, "exam", "algo", "course")
    for pool in ("exam", ""):
        level = "bwrap+poll" if pool == weak_pool else "bwrap+cgv2"
        pools.join(auth_site.judicator, pool or "shared", pool, isolation=Isolation(level=level))
    groups = [{"cases": [{"stdin": "1", "expected": "1"}]}]
    exam = {"exam": True, "audience": {"courses": ["algo"]}, "groups": groups}
    response = auth_site.call("PUT", f"{PROBLEMS}/final", json=exam, token=tina)
    assert response.status_code == (422 if weak_pool else 201)
    assert ("enable cgroups" in response.text) == bool(weak_pool)
