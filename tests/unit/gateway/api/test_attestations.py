"""Attestations in the HTTP API and on the task page."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.attestation import verify_attestation
from accord.core.lifecycle.validator import validate
from accord.core.model.ids import ExecutorName, UserName
from accord.core.model.policy import Policy
from accord.core.model.replica import ComparisonResult, ComparisonRun, ComparisonState
from accord.core.model.result import Verdict
from accord.core.model.spec import NumbersComparator
from accord.core.model.task import ErrorMask, Task
from accord.core.model.user import Role
from accord.judicator.signing import public_key_from_pem, verify
from tests.support.builders import NOW, make_result, make_step_result, make_task_from_codes
from tests.support.site import Site


def store_task(site: Site, codes: str, **changes: Any) -> Task:
    """Validate and store a task with the given replica codes."""
    task = validate(make_task_from_codes(codes, need_validate=True, **changes), NOW, Policy())
    return site.store.add([msgspec.structs.replace(task, done_time=NOW + 3)])[0]


def test_attestation_verifies_with_the_published_key(site: Site) -> None:
    submitted = site.submit(language="python", source="print(42)", name="sum")
    job = site.executor.take()
    site.executor.finish(job, make_result(b"42\n"))
    key = site.get("/api/v1/key")
    assert (key.status_code, key.content_type) == (200, "application/x-pem-file")
    response = site.get(f"/api/v1/tasks/{submitted['id'].lower()}/attestation")
    assert (response.status_code, response.content_type) == (200, "application/json")
    disposition = f'attachment; filename="{submitted["id"]}.attestation.json"'
    assert response.headers["Content-Disposition"] == disposition
    statement = verify_attestation(response.data, public_key_from_pem(key.data), verify)
    assert (statement.task_id, statement.name, statement.agreeing_count) == (
        submitted["id"],
        "sum",
        1,
    )


def test_public_key_is_stable(site: Site) -> None:
    assert site.get("/api/v1/key").data == site.get("/api/v1/key").data


def get_error(site: Site, path: str, status: int, code: str, **options: Any) -> str:
    response = site.get(path, **options)
    assert response.status_code == status
    assert response.content_type == "application/problem+json"
    document = response.json or {}
    assert document["code"] == code
    return str(document["detail"])


def test_task_without_a_result_returns_an_error_with_its_status(site: Site) -> None:
    pending = site.submit()
    path = f"/api/v1/tasks/{pending['id']}/attestation"
    assert "pending" in get_error(site, path, 409, "not_done")
    site.call("DELETE", f"/api/v1/tasks/{pending['id']}")
    assert "cancelled" in get_error(site, path, 409, "no_result")
    failed = store_task(site, "E E E", error_mask=ErrorMask.TOO_MANY_ERRORS)
    path = f"/api/v1/tasks/{failed.id}/attestation"
    assert "failed" in get_error(site, path, 409, "no_result")
    get_error(site, "/api/v1/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV/attestation", 404, "not_found")
    get_error(site, "/api/v1/tasks/..%2Fetc/attestation", 404, "not_found")
    get_error(site, f"{path}?x=1", 422, "invalid")


def test_attestation_requires_read_access_to_the_task(auth_site: Site) -> None:
    task = store_task(auth_site, "S=a S=a", user=UserName("ada"))
    path = f"/api/v1/tasks/{task.id}/attestation"
    get_error(auth_site, path, 401, "unauthenticated")
    get_error(auth_site, "/api/v1/key", 401, "unauthenticated")
    other_user = auth_site.token("bob", Role.SUBMITTER)
    get_error(auth_site, path, 404, "not_found", token=other_user)
    assert auth_site.get("/api/v1/key", token=other_user).status_code == 200
    for user in (("ada", Role.READER), ("root", Role.ADMIN)):
        assert auth_site.get(path, token=auth_site.token(*user)).status_code == 200


# -- the page ----------------------------------------------------------------------------


def attestation_section(site: Site, task: Task) -> str:
    """Return the attestation section of the task page, or an empty string."""
    page = site.get(f"/tasks/{task.id}").text
    return page.partition('id="attestation"')[2].partition("</details>")[0]


def test_page_shows_agreeing_executors_and_the_verify_command(site: Site) -> None:
    task = store_task(site, "S=x S=1.0 S=1.01", comparator=NumbersComparator(rel=0.1))
    html = attestation_section(site, task)
    assert "2 of 3 results agree. At least 2 had to agree." in html
    assert "e1, e2" in html
    assert "e0" not in html
    assert "within 0.1 of the larger number" in html
    assert f'href="/api/v1/tasks/{task.id}/attestation"' in html
    assert "accord verify" in html


def test_page_shows_the_executor_of_the_comparison_run(site: Site) -> None:
    comparison = ComparisonResult(groups=((0, 1),))
    run = ComparisonRun(state=ComparisonState.OVER, executor=ExecutorName("e9"), result=comparison)
    assert "on e9" in attestation_section(site, store_task(site, "S=a S=a", comparison=run))


def test_page_marks_an_unconfirmed_result(site: Site) -> None:
    html = attestation_section(site, store_task(site, "S=a", quorum=1))
    assert "No other executor confirmed the result" in html
    assert "e0" in html


@pytest.mark.parametrize("verdict", [Verdict.RUNTIME_ERROR, Verdict.COMPILE_ERROR])
def test_failed_program_has_an_attestation(site: Site, verdict: Verdict) -> None:
    submitted = site.submit()
    compile_ = make_step_result(exit_code=1) if verdict is Verdict.COMPILE_ERROR else None
    execute = None if compile_ else make_step_result(exit_code=1)
    end = make_result(verdict=verdict, compile=compile_, execute=execute)
    site.executor.finish(site.executor.take(), end)
    assert 'id="attestation"' in site.get(f"/tasks/{submitted['id']}").text


def test_page_of_a_task_without_a_result_has_no_attestation(site: Site) -> None:
    submitted = site.submit()
    assert 'id="attestation"' not in site.get(f"/tasks/{submitted['id']}").text
    failed = store_task(site, "E E E", error_mask=ErrorMask.TOO_MANY_ERRORS)
    assert attestation_section(site, failed) == ""
