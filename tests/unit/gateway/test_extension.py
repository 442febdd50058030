"""The gateway works without any app, and apps add to it only through their extensions."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from accord.core.model.errors import Invalid
from accord.core.model.result import (
    CaseResult,
    Result,
    StepResult,
    Verdict,
    encode_cases,
    inline_content,
)
from accord.core.model.user import Role
from accord.gateway.app import make_app
from accord.system.clock import SystemClock, SystemIds
from tests.support.site import Site, open_site

PROGRAM = {"language": "python", "source": "print(input())"}


@pytest.fixture
def kernel(tmp_path) -> Iterator[Site]:
    with open_site(tmp_path, apps=False, tokens=True) as site:
        yield site


def read_menu(site: Site, token: str) -> str:
    navigation = site.get("/tasks", token=token).text.partition("</nav>")[0]
    return ", ".join(re.findall(r"<li><a[^>]*>([^<]*)</a>", navigation))


def test_every_page_renders_without_apps(kernel):
    admin = kernel.token("root", Role.ADMIN)
    task = kernel.submit(admin)["id"]
    kernel.executor.finish(
        kernel.executor.take(), Result(verdict=Verdict.OK, execute=StepResult(exit_code=0))
    )
    batch = kernel.post("/api/v1/batches", json={"tasks": [PROGRAM]}, token=admin).json["id"]

    paths = [
        rule.rule.replace("<task_id>", task).replace("<batch_id>", batch)
        for rule in kernel.app.url_map.iter_rules()
        if rule.endpoint.startswith("web.")
        and "GET" in rule.methods
        and "name" not in rule.arguments
    ]

    for path in [*paths, "/api/swagger", "/api/openapi.json"]:
        response = kernel.get(path, token=admin)
        assert response.status_code == 200, path
        assert not re.search(r'"(/api/v1)?/(problems|courses|pools)', response.text), path

    # The counters are the process's, so they may name routes of other tests' applications.
    assert kernel.get("/metrics", token=admin).status_code == 200
    assert {"/", "/executors", "/users", f"/tasks/{task}", f"/batches/{batch}"} <= set(paths)


def test_without_apps_a_teacher_starts_at_a_page_of_the_kernel(kernel):
    teacher = kernel.token("grace", Role.TEACHER)
    assert kernel.get("/", token=teacher).location == "/submit"
    assert read_menu(kernel, teacher) == "Run, Tasks, Batches, Docs"


def test_the_menu_has_one_section_per_job(auth_site):
    admin, user = auth_site.token("root", Role.ADMIN), auth_site.token("ada", Role.SUBMITTER)
    assert read_menu(auth_site, admin) == "Run, Tasks, Batches, Problems, Admin, Docs"
    assert read_menu(auth_site, user) == "Run, Tasks, Batches, Problems, Docs"
    assert (
        read_menu(auth_site, auth_site.token("grace", Role.TEACHER))
        == "Problems, Run, Tasks, Batches, Docs"
    )


@pytest.mark.parametrize(
    ("role", "path", "section", "tabs"),
    [
        (Role.ADMIN, "/pools", "Admin", "Executors, Pools, Judicators, Users, Storage"),
        (Role.ADMIN, "/dead-letters", "Tasks", "Tasks, Workspaces, Dead letters"),
        (Role.SUBMITTER, "/storage", "Tasks", "Tasks, Workspaces, Dead letters, Storage"),
        (Role.TEACHER, "/courses", "Problems", "Problems, Courses, Scores"),
        (Role.SUBMITTER, "/problems", "Problems", ""),
        (Role.ADMIN, "/upload-problem", "Problems", ""),
        (Role.TEACHER, "/upload-problem", "Problems", ""),
        (Role.SUBMITTER, "/scores", "Problems", ""),
        (Role.SUBMITTER, "/batches", "Batches", "Batches, Evaluations"),
        (Role.TEACHER, "/batches", "Batches", "Batches, Evaluations"),
        (Role.TEACHER, "/storage", "Tasks", "Tasks, Workspaces, Dead letters, Storage"),
        (Role.TEACHER, "/api/swagger", "Docs", ""),
    ],
)
def test_the_pages_of_a_section_are_tabs(auth_site, role, path, section, tabs):
    page = auth_site.get(path, token=auth_site.token("ada", role)).text
    top_bar, _, rest = page.partition("<main")[0].partition("</nav>")
    assert re.findall(r'aria-current="true"[^>]*>([^<]*)', top_bar) == [section]
    assert ", ".join(re.findall(r">([^<]*)</a>", rest)) == tabs
    assert re.findall(r'aria-current="page" href="([^"]*)', rest) == ([path] if tabs else [])


@pytest.mark.parametrize("path", ["/problems", "/courses", "/pools"])
def test_app_pages_redirect_anonymous_clients_to_sign_in(auth_site, path):
    assert auth_site.get(path).location == f"/sign-in?next={path}"


def test_an_app_serves_its_own_styles(site):
    with site.get("/problems/static/problems.css") as response:
        assert ".statement" in response.text


def test_without_the_app_a_submission_to_a_problem_is_rejected(kernel):
    user = kernel.token("ada", Role.SUBMITTER)
    response = kernel.post("/api/v1/problems/sum/submissions", json=PROGRAM, token=user)
    assert response.status_code == 404
    for field, value in (("problem", "sum"), ("case_pack", {"problem": "sum"})):
        response = kernel.post("/api/v1/tasks", json={**PROGRAM, field: value}, token=user)
        assert response.status_code == 422
        assert field in response.json["detail"]
    assert kernel.get("/api/v1/tasks", token=user).json["total"] == 0


def test_startup_fails_if_no_app_provides_a_compatible_api(tmp_path):
    with (
        pytest.raises(Invalid, match="no installed app provides 'judge0'"),
        open_site(tmp_path, apps=False, compat_apis=("judge0",)),
    ):
        pytest.fail("The gateway started.")


def test_without_the_app_only_the_owner_of_hidden_cases_and_admins_see_them(auth_site):
    owner, other = auth_site.token("grace", Role.TEACHER), auth_site.token("alan", Role.TEACHER)
    student, admin = auth_site.token("ada", Role.SUBMITTER), auth_site.token("root", Role.ADMIN)
    problem = {"groups": [{"cases": [{"stdin": "SECRET", "expected": "1"}]}]}
    course = {"students": ["ada"], "teachers": ["alan"], "problems": ["sum"]}
    auth_site.call("PUT", "/api/v1/problems/sum", json=problem, token=owner)
    auth_site.call("PUT", "/api/v1/courses/intro", json=course, token=owner)
    auth_site.post("/api/v1/courses/intro/accept", token=other)
    task = auth_site.post("/api/v1/problems/sum/submissions", json=PROGRAM, token=student).json[
        "id"
    ]
    result = Result(
        verdict=Verdict.OK,
        points=1.0,
        execute=StepResult(exit_code=0, stdout=inline_content(b"SECRET")),
        encoded_cases=encode_cases([CaseResult(verdict=Verdict.OK, exit_code=0, stdout=(0, 6))]),
    )
    auth_site.executor.finish(auth_site.executor.take(), result)

    def sees_cases(token: str) -> bool:
        return "SECRET" in auth_site.get(f"/api/v1/tasks/{task}", token=token).text

    readers = (owner, admin, other, student)
    assert [sees_cases(token) for token in readers] == [True, True, True, False]
    kernel = make_app(auth_site.judicator, auth_site.settings, SystemClock(), SystemIds())
    auth_site.client = kernel.test_client()
    assert [sees_cases(token) for token in readers] == [True, True, False, False]
    assert auth_site.get(f"/tasks/{task}", token=student).status_code == 200
