"""The list of evaluations and the comparison of two, through their pages."""

from __future__ import annotations

import html
import re
from typing import Any

import pytest

from accord.apps.evaluation import pages
from accord.apps.evaluation.labels import BATCH_LABELS
from accord.apps.evaluation.scores import estimate_difference_interval
from accord.core.model import result
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from tests.support.builders import make_result
from tests.unit.gateway.api.test_batches import BATCHES, expect_json

VERDICTS = {"+": Verdict.OK, "-": Verdict.WRONG_ANSWER, "c": Verdict.COMPILE_ERROR}
TASK_LABELS = {"tests": "abc", "limits": "3 s", "code": "reply.py"}
PYTHON = result.ToolchainInfo(name="python", version="3.11")
UNISOLATED = result.TestIsolation(isolated=False)


def evaluate(
    site,
    problems: dict[str, str],
    *,
    name="model",
    labels=(),
    task_labels=TASK_LABELS,
    files=None,
    token=None,
    **fields: Any,
) -> str:
    """Run an evaluation, and return its id. Each sample is a key of VERDICTS; ``fields`` go into results."""
    tasks = [
        {
            "name": mark,
            "execute": {"command": "true"},
            "source": {"files": files or {"main.py": "prelude", "reply.py": f"code{number}"}},
            "labels": {"problem": problem, "sample": str(number), **task_labels},
        }
        for problem, marks in problems.items()
        for number, mark in enumerate(marks)
    ]
    document = {"name": name, "tasks": tasks, "labels": BATCH_LABELS | dict(labels)}
    batch_id: str = expect_json(site.post(BATCHES, json=document, token=token))["id"]
    fields.setdefault("toolchain", PYTHON)
    for _ in tasks:
        job = site.executor.take()
        site.executor.finish(job, make_result(verdict=VERDICTS[job.task.name], **fields))
    assert site.get(f"{BATCHES}/{batch_id}?wait=20", token=token).json["done"]
    return batch_id


def read_page(site, url: str, status: int = 200, token=None) -> str:
    response = site.get(url, token=token)
    assert response.status_code == status
    assert "<b>" not in response.text
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", response.text)).split())


def compare(site, a: str, b: str, query: str = "", **options: Any) -> str:
    return read_page(site, f"/evaluations/compare?a={a}&b={b}{query}", **options)


@pytest.mark.parametrize(
    ("differences", "interval"),
    [
        ([1] + [-1] * 7 + [0] * 13, (-0.508, -0.013)),
        ([0] * 10, (-0.231, 0.231)),
        ([1] * 3, (-0.101, 1)),
        ([-1] * 3, (-1, 0.101)),
        ([1], None),
    ],
)
def test_interval_claims_no_certainty_from_few_problems(differences, interval):
    assert estimate_difference_interval(differences) == pytest.approx(interval, abs=0.001)


def test_difference_is_paired_over_the_common_problems(site):
    a = evaluate(site, {"P": "+-", "Q": "--", "R": "++", "S": "+-", "X": "++"})
    b = evaluate(site, {"S": "++--", "R": "+-", "Q": "++", "P": "++", "Y": "-", "Z": "-"})
    text = compare(site, a, b)
    assert "Left out: 1 of A and 2 of B." in text
    assert re.search(r"50.0% .* 75.0% .* \+25.0 points .* -43.0 to \+76.3 No significant", text)
    assert re.search(
        "Gained: 2 .* Q 0 of 2 2 of 2 P 1 of 2 2 of 2 Lost: 1 .* R 2 of 2 1 of 2", text
    )
    assert "+20.8 points" in compare(site, a, b, "&k=2")
    assert "Use a smaller k" in compare(site, a, b, "&k=3", status=422)
    compare(site, a, b, "&k=-1", status=422)
    assert "X is not in both" in compare(site, a, b, "&problem=X", status=422)
    assert "no problem in common" in compare(site, a, evaluate(site, {"Y": "+"}), status=422)


def test_many_changes_are_significant_and_paged(site, monkeypatch):
    monkeypatch.setattr(pages, "MAX_PAGE_CHANGES", 4)
    a, b = (evaluate(site, dict.fromkeys("PQRSTU", mark)) for mark in "-+")
    assert "are the same evaluation" in compare(site, a, a)
    assert "significantly higher" in compare(site, a, b)
    assert re.search("significantly lower .* S 1 of 1 0 of 1 Next problems$", compare(site, b, a))
    assert compare(site, b, a, "&start=4").endswith(
        "B T 1 of 1 0 of 1 U 1 of 1 0 of 1 First problems"
    )


def test_the_worse_side_shows_a_failure_and_the_better_side_a_success(site):
    a, b = evaluate(site, {"P": "+--"}), evaluate(site, {"P": "--+++"})
    assert re.search("A: wrong answer Task code1 .* B: passed Task code2", compare(site, a, b))
    assert "A: passed Task code2 B: wrong answer Task code1" in compare(site, b, a)


@pytest.mark.parametrize(
    ("change", "warning"),
    [
        ({"task_labels": TASK_LABELS | {"tests": "def"}}, "tests differ for 1 problem"),
        ({"task_labels": TASK_LABELS | {"limits": "9 s"}}, "P has 3 s in A, but 9 s in B"),
        ({"toolchain": result.ToolchainInfo(name="python", version="3.12")}, "toolchains differ"),
        ({"test_isolation": UNISOLATED}, "isolation modes differ"),
        ({"isolation": "landlock"}, "isolation modes differ"),
        ({"labels": {"dataset": "new"}}, "data sets differ"),
    ],
)
def test_each_different_condition_gives_one_warning(site, change, warning):
    a = evaluate(site, {"P": "+"}, labels={"dataset": "old"})
    text = compare(site, a, evaluate(site, {"P": "+"}, **change))
    assert warning in text
    assert len(re.findall(r"\bdiffer\b", text)) == 1


def test_a_compile_error_says_nothing_about_isolation(site):
    a = evaluate(site, {"P": "+"}, test_isolation=UNISOLATED)
    assert "modes differ" not in compare(site, a, evaluate(site, {"P": "c"}))


def test_conditions_that_are_not_recorded_get_a_warning(site):
    unlabeled = evaluate(site, {"P": "+"}, task_labels={})
    assert "The tests may differ" in compare(site, unlabeled, evaluate(site, {"P": "-"}))


def test_names_labels_and_code_are_untrusted(site):
    labels = {"dataset": "<b>", "k": "0,<b>", "samples": "1"}
    files = {"reply.py": "<b>" + "\n" * 2000 + "the end"}
    a = evaluate(site, {"<b>": "++"}, name="<b>", labels=labels, files=files)
    b = evaluate(site, {"<b>": "-"}, task_labels={"code": "../stdout", "limits": "<b>"})
    text = compare(site, a, b)
    assert "Task <b> Only the start is shown" in text
    assert "no longer available" in text
    assert "<b> pass@1 100.0%" in read_page(site, "/evaluations")


def test_only_a_complete_evaluation_has_a_score(site):
    first = evaluate(site, {"P": "+"}, labels={"samples": "2"})
    assert "1 sample not judged" in read_page(site, "/evaluations")
    assert "has no score" in compare(site, first, first, status=422)
    for mark in "+-":
        follow_up = evaluate(site, {"Q": mark}, labels={"follows": first})
    assert re.findall(r"pass@1 (\S+)", read_page(site, "/evaluations")) == ["50.0%"]
    compare(site, first, follow_up, status=404)
    site.post(f"{BATCHES}/{follow_up}/retry")
    assert "not finished" in read_page(site, "/evaluations")


def test_users_neither_see_nor_change_the_evaluations_of_others(auth_site):
    ann, bob = (auth_site.token(user, Role.SUBMITTER) for user in ("ann", "bob"))
    secret = evaluate(auth_site, {"P": "+"}, name="secret", token=ann)
    own = evaluate(auth_site, {"P": "-"}, token=bob)
    evaluate(auth_site, {"P": "-"}, labels={"follows": secret}, token=bob)
    assert "pass@1 100.0%" in read_page(auth_site, "/evaluations", token=ann)
    assert "secret" not in read_page(auth_site, "/evaluations", token=bob)
    read_page(auth_site, f"/evaluations?a={secret}", status=404, token=bob)
    compare(auth_site, own, secret, status=404, token=bob)
    compare(auth_site, secret, own, status=404, token=bob)


def test_list_reads_few_results_per_view_and_remembers_the_scores(site, monkeypatch):
    monkeypatch.setattr(pages, "MAX_LIST_RESULTS", 1)
    for _ in range(3):
        evaluate(site, {"P": "+"})
    assert [read_page(site, "/evaluations").count("100.0%") for _ in range(3)] == [1, 2, 3]


def test_chosen_evaluation_stays_in_the_list(site, monkeypatch):
    monkeypatch.setattr(pages, "MAX_PAGE_EVALUATIONS", 1)
    old, _ = (evaluate(site, {"P": "+"}) for _ in range(2))
    assert old not in site.get("/evaluations").text
    assert f'"/evaluations?a={old}"' in site.get(f"/batches/{old}").text
    assert re.search(f'"a" value="{old}"[^>]* checked', site.get(f"/evaluations?a={old}").text)
