"""Deadlines, attempts and visibility hold at every entrance."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.model.errors import Forbidden
from accord.core.model.result import ErrorClass, Failure, Verdict
from accord.core.model.task import copy_for_retry
from accord.core.model.user import Role
from accord.ports.reports import FinishedReplica
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import (
    PROBLEMS,
    PROGRAM,
    SUM,
    assign,
    finish_with_points,
    put_problem,
    submit,
)
from tests.unit.gateway.http.test_auth import ACCEPT_HTML

SUBMISSIONS = f"{PROBLEMS}/sum/submissions"


@pytest.fixture
def tina(auth_site: Site) -> str:
    return auth_site.token("tina", Role.TEACHER)


@pytest.fixture
def sam(auth_site: Site) -> str:
    return auth_site.token("sam", Role.SUBMITTER)


def submit_batch(site: Site, token: str) -> str:
    batch = site.post(SUBMISSIONS, json=[PROGRAM], token=token).json or {}
    return f"/api/v1/batches/{batch['id']}"


def test_student_changes_nothing_after_the_deadline(auth_site: Site, tina: str, sam: str) -> None:
    assign(auth_site, tina, closes=auth_site.store.now() + 3600, scoring_submission="last")
    parked = submit_batch(auth_site, sam)
    auth_site.call("DELETE", parked, token=sam)
    assert (auth_site.get(f"{parked}?wait=30", token=sam).json or {})["done"]

    judged = submit(auth_site, sam)["links"]["self"]
    finish_with_points(auth_site, 40, Verdict.WRONG_ANSWER)

    failed = submit(auth_site, sam)["links"]["self"]
    broken = Failure(error_class=ErrorClass.BAD_INPUT, message="Broken.")
    auth_site.executor.finish(auth_site.executor.take(), broken)
    (group,) = (auth_site.get("/api/v1/dead-letters", token=sam).json or {})["items"]

    pending, pending_batch = submit(auth_site, sam)["links"]["self"], submit_batch(auth_site, sam)

    auth_site.pass_time(3601)
    requests = [
        *(("POST", f"{parked}/{verb}") for verb in ("retry", "replay", "purge")),
        ("POST", f"{parked.removeprefix('/api/v1')}/retry"),
        ("POST", f"{judged}/purge"),
        ("POST", f"{failed}/retry"),
        ("POST", f"/api/v1/dead-letters/{group['name']}/replay"),
        ("DELETE", pending),
        ("DELETE", pending_batch),
    ]
    for method, path in requests:
        assert auth_site.call(method, path, token=sam).status_code == 403, path

    root = auth_site.token("root", Role.ADMIN)
    submit(auth_site, root)
    assert auth_site.post(f"{parked}/purge", token=root).status_code == 204
    assert auth_site.post(f"{failed}/retry", token=tina).status_code == 201
    assert auth_site.post(f"{judged}/purge", token=tina).status_code == 204


def test_student_cannot_cancel_a_rejudge(auth_site: Site, tina: str, sam: str) -> None:
    put_problem(auth_site, tina)
    submit(auth_site, sam)
    finish_with_points(auth_site, 100)
    put_problem(auth_site, tina)
    auth_site.post(f"{PROBLEMS}/sum/rejudge", json={}, token=tina)
    task = auth_site.executor.take().task
    assert auth_site.call("DELETE", f"/api/v1/tasks/{task.id}", token=sam).status_code == 403


def test_simultaneous_submissions_cannot_share_an_attempt(
    auth_site: Site, tina: str, sam: str
) -> None:
    assign(auth_site, tina, max_attempts=1)
    first = submit(auth_site, sam)
    task = auth_site.judicator.cancel(first["id"]).task
    with auth_site.judicator.context.submissions.admit([task]):  # admitted, but not stored yet
        assert auth_site.post(SUBMISSIONS, json=PROGRAM, token=sam).status_code == 403
    submit(auth_site, sam)
    with pytest.raises(Forbidden):
        auth_site.judicator.add([copy_for_retry(task)])


def test_repeating_the_request_of_the_last_attempt_returns_it(
    auth_site: Site, tina: str, sam: str
) -> None:
    assign(auth_site, tina, max_attempts=1)
    options: dict[str, Any] = {"json": PROGRAM, "token": sam, "headers": {"Idempotency-Key": "k"}}
    assert len({(auth_site.post(SUBMISSIONS, **options).json or {})["id"] for _ in range(2)}) == 1


@pytest.mark.parametrize(("started", "attempts", "status"), [(True, 1, 403), (False, 0, 201)])
def test_cancelled_submission_uses_an_attempt_if_it_started(
    auth_site: Site, tina: str, sam: str, started: bool, attempts: int, status: int
) -> None:
    assign(auth_site, tina, max_attempts=1)
    link = submit(auth_site, sam)["links"]["self"]
    job = auth_site.executor.take()
    auth_site.call("DELETE", link, token=sam)
    killed = FinishedReplica(
        task=job.task.id,
        number=job.number,
        registration=job.registration,
        killed=True,
        started=started,
    )
    auth_site.executor.report(finished=(killed,))
    (score,) = (auth_site.get(f"{PROBLEMS}/sum/scores", token=tina).json or {})["items"]
    assert (score["score"], score["attempts"]) == (None, attempts)
    assert auth_site.post(SUBMISSIONS, json=PROGRAM, token=sam).status_code == status


def test_only_teachers_read_other_versions(auth_site: Site, tina: str, sam: str) -> None:
    for _ in range(3):
        put_problem(auth_site, tina)
    auth_site.call("PATCH", f"{PROBLEMS}/sum", json={"version": 2}, token=tina)
    for token, expected in ((sam, [200, 404, 200, 404]), (tina, [200] * 4)):
        paths = (f"{PROBLEMS}/sum?version={number}" for number in range(4))
        assert [auth_site.get(path, token=token).status_code for path in paths] == expected


def test_exam_runs_only_with_cgroups_unless_its_teacher_accepts_the_risk(
    auth_site: Site, tina: str, sam: str
) -> None:
    def required_isolation() -> str:
        task_id = submit(auth_site, sam)["id"]
        return auth_site.judicator.get(task_id).task.spec.requires.isolation

    put_problem(auth_site, tina, exam=True)
    assert required_isolation() == "bwrap+cgv1"
    auth_site.executor.isolation = "bwrap+poll"
    auth_site.executor.register()
    refused = auth_site.call("PUT", f"{PROBLEMS}/sum", json=SUM | {"exam": True}, token=tina)
    assert refused.status_code == 422
    assert "page cache" in refused.text
    put_problem(auth_site, tina, exam=True, requires={"isolation": "bwrap+poll"})
    assert required_isolation() == "bwrap+poll"


def test_teacher_is_warned_if_hidden_cases_may_run_without_cgroups(
    auth_site: Site, tina: str, sam: str
) -> None:
    def page_warns(token: str) -> bool:
        return "no cgroups" in auth_site.get("/problems/sum", token=token, headers=ACCEPT_HTML).text

    auth_site.executor.isolation = "bwrap+poll"
    auth_site.executor.register()
    (warning,) = put_problem(auth_site, tina)["warnings"]
    assert "accord doctor" in warning
    assert (page_warns(tina), page_warns(sam)) == (True, False)
    only_samples = [{"sample": True, "cases": [{"expected": ""}]}]
    for change in ({"requires": {"isolation": "bwrap+poll"}}, {"groups": only_samples}):
        assert put_problem(auth_site, tina, **change)["warnings"] == []


def test_teacher_is_not_warned_with_cgroups(auth_site: Site, tina: str) -> None:
    auth_site.executor.isolation = "bwrap+cgv1"
    auth_site.executor.register()
    assert put_problem(auth_site, tina)["warnings"] == []
