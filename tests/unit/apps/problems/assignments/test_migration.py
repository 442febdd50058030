"""A store in which problems have the deadlines keeps its scores and rules."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.apps.problems.assignments.migration import migrate
from accord.apps.problems.scoring.deadlines import DAY_SECONDS
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import (
    PROBLEMS,
    PROGRAM,
    finish_with_points,
    put_problem,
    submit,
)


def write_old(site: Site, key: str, **fields: Any) -> None:
    stored = site.store.get_value(key)
    document = (msgspec.msgpack.decode(stored) if stored else {}) | fields
    assert site.store.compare_and_swap(key, msgspec.msgpack.encode(document), stored)


def test_assistant_sees_no_older_submissions_from_outside_the_course(auth_site: Site) -> None:
    site, course = auth_site, "/api/v1/courses/algo"
    tina = site.token("tina", Role.TEACHER)
    sam, eve, ali = (site.token(name, Role.SUBMITTER) for name in ("sam", "eve", "ali"))
    put_problem(site, tina)
    tasks = [submit(site, token)["links"]["self"] for token in (sam, eve, tina)]
    old = {"name": "algo", "owner": "tina", "created": 1.0, "students": ["sam", "ali"]}
    write_old(site, "course/algo", problems=["sum"], **old)
    migrate(site.store)
    site.call("PATCH", f"{course}/members/ali", json={"role": "assistant"}, token=tina)

    assert [site.get(task, token=ali).status_code for task in tasks] == [200, 404, 404]
    for query, users in (("", ["sam"]), ("?user=eve", [])):
        page = site.get(f"{course}/assignments/sum/submissions{query}", token=ali).json or {}
        assert ([item["user"] for item in page["items"]], page["total"]) == (users, len(users))


@pytest.mark.parametrize(
    "audience", [{"courses": ["algo"]}, {"users": ["sam"]}, {"everyone": True}]
)
def test_scores_and_rules_survive(auth_site: Site, audience: dict[str, Any]) -> None:
    site = auth_site
    tina, sam = site.token("tina", Role.TEACHER), site.token("sam", Role.SUBMITTER)
    put_problem(site, tina)
    for points in (50, 100):
        task = submit(site, sam)["links"]["self"]
        finish_with_points(site, points)
    rules = {"closes": site.store.now() - 1.5 * DAY_SECONDS, "late_days": 9.0, "late_penalty": 10.0}
    write_old(site, "problem/sum", audience=audience, max_attempts=1, **rules)
    write_old(site, "problem-adjustments/sum", items={"sam": {"points": 2.0}})
    if "courses" in audience:
        course = {"name": "algo", "owner": "tina", "created": 1.0, "students": ["sam"]}
        write_old(site, "course/algo", problems=["sum", "deleted"], **course)

    migrate(site.store)
    migrated = site.store.scan_prefix("")
    migrate(site.store)
    assert site.store.scan_prefix("") == migrated

    def scores(token: str) -> list[float]:
        items = (site.get(f"{PROBLEMS}/sum/scores", token=token).json or {})["items"]
        return [item["score"] for item in items]

    assert scores(tina) == scores(sam) == [42]
    assert site.post(f"{PROBLEMS}/sum/submissions", json=PROGRAM, token=sam).status_code == 403
    assert site.post(f"{task}/purge", token=sam).status_code == 403
    put_problem(site, tina, audience={})
    assert site.post(f"{PROBLEMS}/sum/rejudge", json={}, token=tina).status_code == 201
    for _ in range(2):
        finish_with_points(site, 100)
    assert scores(sam) == [82]
    if "courses" in audience:
        path = "/api/v1/courses/algo/assignments/sum"
        assert site.call("DELETE", path, token=tina).status_code == 204
        site.call("PUT", path, json=rules, token=tina)
        assert scores(sam) == [82], "removing the assignment can be undone"
