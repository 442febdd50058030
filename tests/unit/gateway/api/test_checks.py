"""Format checks and test cases through the API and the pages: submission, read-back and results."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.grading.cases import encode_case_results, spill_case_results
from accord.core.model.result import CaseResult, Content, Feedback, Verdict, inline_content
from accord.core.model.spec import (
    CasePackRef,
    CsvFormat,
    CustomChecker,
    ExpectedLines,
    ExpectedNumbers,
    ExpectedTokens,
    JsonFormat,
    SequenceFormat,
    SizeFormat,
)
from tests.support.builders import make_problem, make_result, make_step_result
from tests.support.judicator_helpers import make_task_request
from tests.support.site import Site

ECHO: dict[str, Any] = {"execute": {"command": ["cat"]}}
FEEDBACK = Feedback(
    check="tokens",
    message="Word 1 differs: expected <3>, got 4.",
    location="word 1",
    expected="<3>",
    actual="4",
)


def test_checks_reach_the_executor_as_they_were_given(site: Site) -> None:
    schema = {"type": "object", "properties": {"a": {"const": None}}}
    submitted = site.submit(
        **ECHO,
        outputs=["*.csv"],
        check=[
            {"type": "json", "schema": schema},
            {"type": "csv", "file": "a.csv", "columns": ["x"]},
        ],
        expected={"type": "numbers", "rel": 1e-6, "text": "3.0"},
    )
    spec = site.executor.take().task.spec
    assert spec.check == (JsonFormat(schema=schema), CsvFormat(file="a.csv", columns=("x",)))
    assert spec.expected == ExpectedNumbers(rel=1e-6, text=inline_content(b"3.0"))
    assert submitted["spec"]["check"][0] == {"type": "json", "file": "", "schema": schema}
    assert submitted["spec"]["expected"]["rel"] == 1e-6


def test_one_check_and_a_text_are_the_short_form(site: Site) -> None:
    site.submit(**ECHO, check={"type": "sequence", "pattern": r"page(\d+)"}, expected="42\n")
    spec = site.executor.take().task.spec
    assert spec.check == (SequenceFormat(pattern=r"page(\d+)"),)
    assert spec.expected == ExpectedLines(text=inline_content(b"42\n"))


def test_checks_may_come_as_form_fields(site: Site) -> None:
    fields = {"execute.command": "cat", "expected": "3", "check.type": "size", "check.max": "9"}
    assert site.post("/api/v1/tasks", data=fields, content_type="multipart/form-data").json
    spec = site.executor.take().task.spec
    assert spec.check == (SizeFormat(max=9),)


def test_checker_is_submitted_like_any_program(site: Site) -> None:
    checker = {"type": "program", "language": "python", "source": "import sys"}
    site.submit(**ECHO, expected=checker | {"text": "7"})
    expected = site.executor.take().task.spec.expected
    assert isinstance(expected, CustomChecker)
    assert expected.execute.command == ("python3", "main.py")


@pytest.mark.parametrize(
    ("extra", "field"),
    [
        ({"check": {"type": "xml"}}, "check.0.type"),
        ({"check": {"type": "regex"}}, "check.0.pattern"),
        ({"check": {"type": "csv", "columns": ["a"], "file": "a.csv"}}, "check.0.file"),
        ({"check": {"type": "size", "max": -1}}, "check.0.max"),
        ({"check": {"type": "json", "file": "../x"}}, "check.0.file"),
        ({"check": {"type": "json", "schema": "x"}}, "check.0.schema"),
        ({"check": {"type": "size", "min": 4, "max": 2}}, "check.0.max"),
        ({"check": {"type": "sequence", "pattern": "(.)", "start": 3, "end": 1}}, "check.0.end"),
        ({"expected": {"type": "tokens"}}, "expected.text"),
        ({"expected": {"type": "program"}}, "expected.execute.command"),
        ({"cases": []}, "cases"),
        ({"cases": [{}] * 10_001}, "cases"),
        ({"cases": [{"points": -1}]}, "cases.0.points"),
        ({"cases": [{}, {"limits": {"wall": 1e9}}]}, "cases.1.limits.wall"),
    ],
)
def test_invalid_check_is_rejected_with_its_field(
    shared_site: Site, extra: dict[str, Any], field: str
) -> None:
    response = shared_site.post("/api/v1/tasks", json=ECHO | extra)
    error = response.json or {}
    assert (response.status_code, error["field"]) == (422, field), error


def nested_schema(levels: int) -> dict[str, Any]:
    schema: dict[str, Any] = {}
    for _ in range(levels - 1):
        schema = {"not": schema}
    return schema


def test_accepted_schema_can_be_read_back(site: Site) -> None:
    def checked(schema: dict[str, Any]) -> dict[str, Any]:
        return ECHO | {"check": {"type": "json", "schema": schema}}

    submitted = site.submit(**checked(nested_schema(100)))
    assert site.get(submitted["links"]["self"]).status_code == 200
    batch = {"tasks": [ECHO], "reduce": checked(nested_schema(100))}
    assert site.post("/api/v1/batches", json=batch).status_code == 201
    assert site.get("/api/v1/batches").status_code == 200

    response = site.post("/api/v1/tasks", json=checked(nested_schema(101)))
    assert response.status_code == 422
    assert "levels" in (response.json or {})["detail"]


CASES = [
    {"name": "small", "stdin": "1 2", "expected": "3", "points": 10},
    {"stdin": "2 2", "expected": "4", "limits": {"wall": 2}},
    {"stdin": "3 3", "expected": "6", "points": 4.5},
]


def test_cases_read_back_with_points_and_feedback(site: Site) -> None:
    submitted = site.submit(**ECHO, cases=CASES, limits={"cpu": 3}, stop_at_failure=True)
    job = site.executor.take()
    assert job.task.spec.stop_at_failure
    assert job.task.spec.cases == ()  # the judicator sees only a pack
    limits = unpack_inline_cases(job.task.spec).cases[1].limits
    assert limits is not None
    assert (limits.wall, limits.cpu) == (2, 3)

    case_results = (
        CaseResult(verdict=Verdict.OK, stdout=(0, 2)),
        CaseResult(verdict=Verdict.WRONG_ANSWER, stdout=(2, 4), feedback=FEEDBACK),
    )
    step = make_step_result(stdout=b"3\n5\n")
    site.executor.finish(
        job,
        make_result(
            verdict=Verdict.WRONG_ANSWER,
            execute=step,
            cases=case_results,
            feedback=FEEDBACK,
            points=10,
        ),
    )

    task = site.get(submitted["links"]["self"]).json or {}
    assert task["status"] == "wrong_answer"
    assert (task["score"], task["max_score"]) == (10, 15.5)
    summary = [(c["name"], c["verdict"], c["points"], c["stdout"]) for c in task["cases"]]
    assert summary == [
        ("small", "ok", 10, "3\n"),
        ("", "wrong_answer", 0, "5\n"),
        ("", None, 0, ""),
    ]
    assert task["feedback"]["location"] == "word 1"
    assert [case["points"] for case in task["spec"]["cases"]] == [10, 1, 4.5]

    assert site.get(f"{submitted['links']['files']}/cases/3/expected").data == b"6"

    page = site.get(submitted["links"]["page"]).text
    assert "10 of 15.5 points" in page
    assert "&lt;3&gt;" in page
    assert "passed 1 of 3 test cases" in page


def test_many_cases_are_packed_and_their_results_come_in_pages(site: Site) -> None:
    number = 250
    cases = [{"name": f"t{n}", "stdin": f"{n}", "expected": "1"} for n in range(number)]
    submitted = site.submit(**ECHO, cases=cases)
    job = site.executor.take()
    spec = job.task.spec
    assert spec.cases == ()
    assert spec.case_pack is not None
    assert (spec.case_pack.case_count, spec.case_pack.points) == (number, number)
    assert spec.expected == ExpectedLines()
    case_results = [CaseResult(verdict=Verdict.OK)] * number
    case_results[120] = CaseResult(verdict=Verdict.WRONG_ANSWER, feedback=FEEDBACK)
    site.judicator.write_blob("results", 0, encode_case_results(case_results))
    digest, size = site.judicator.commit_blob("results")
    result = make_result(verdict=Verdict.WRONG_ANSWER, points=249.0)
    site.executor.finish(
        job, spill_case_results(result, case_results, Content(digest=digest, size=size))
    )

    links = submitted["links"]
    task = site.get(links["self"]).json or {}
    assert (task["score"], task["max_score"], task["case_count"]) == (249, number, number)
    assert len(task["cases"]) == 100
    worst = task["cases"][0]
    assert (worst["number"], worst["name"], worst["points"]) == (121, "t120", 0)
    assert worst["feedback"]["location"] == "word 1"
    assert "right in 249 of 250 cases" in (site.get(links["explain"]).json or {})["explanation"]
    assert "100 of 250 test cases" in site.get(links["page"]).text

    pages = [site.get(f"{links['self']}/cases?after={after}").json or {} for after in (0, 100, 200)]
    assert [page["next"] for page in pages] == [100, 200, None]
    names = [case["name"] for page in pages for case in page["items"]]
    assert names == [f"t{n}" for n in range(number)]
    failed = site.get(f"{links['self']}/cases?failed=true").json or {}
    assert [case["number"] for case in failed["items"]] == [121]

    assert site.get(f"{links['files']}/cases/250/stdin").data == b"249"
    assert site.get(f"{links['files']}/cases/251/stdin").status_code == 404


def test_number_of_cases_is_limited(site: Site) -> None:
    refused = site.post("/api/v1/tasks", json={**ECHO, "cases": [{"stdin": "1"}] * 10_001})
    assert (refused.json or {})["detail"] == "cases takes at most 10000."


def test_packed_cases_of_a_template_cannot_have_placeholders(site: Site) -> None:
    template = {**ECHO, "args": ["{a}"], "cases": [{"stdin": str(n)} for n in range(101)]}
    batch = {"template": template, "parameters": {"a": {"list": [1, 2]}}}
    response = site.post("/api/v1/batches", json=batch)
    assert response.status_code == 201, response.json
    cases = [site.executor.take().task.spec.case_pack for _ in range(2)]
    assert [tests and tests.case_count for tests in cases] == [101, 101]

    template["cases"] = [*template["cases"], {"stdin": "{a}"}]
    refused = site.post("/api/v1/batches", json=batch)
    assert "cannot have placeholders" in (refused.json or {})["detail"]


def test_case_pack_cannot_be_submitted_directly(site: Site) -> None:
    tests = {"pack": {"sha256": "0" * 64}, "case_count": 1, "points": 1, "problem": "sums"}
    response = site.post("/api/v1/tasks", json={**ECHO, "case_pack": tests})
    assert response.status_code == 422
    assert "submit the program to a problem" in (response.json or {})["detail"]


def test_score_of_a_case_pack_comes_from_the_result(site: Site) -> None:
    tests = CasePackRef(content=inline_content(b"?"), case_count=2, points=7.5)
    task = site.judicator.add([make_task_request(case_pack=tests, problem=make_problem())])[0]
    submitted = site.get(f"/api/v1/tasks/{task.id}").json or {}
    assert (submitted["score"], submitted["max_score"]) == (None, 7.5)
    case_results = (CaseResult(verdict=Verdict.OK), CaseResult(verdict=Verdict.WRONG_ANSWER))
    result = make_result(verdict=Verdict.WRONG_ANSWER, cases=case_results, points=2.5)
    site.executor.finish(site.executor.take(), result)
    submitted = site.get(f"/api/v1/tasks/{task.id}").json or {}
    assert (submitted["score"], submitted["max_score"]) == (2.5, 7.5)
    explained = site.get(submitted["links"]["explain"]).json or {}
    assert "2.5 of 7.5 points" in explained["explanation"]
    refused = site.post(f"/api/v1/tasks/{task.id}/retry", json={"limits": {"cpu": 3600}})
    assert "Submit your program there again" in (refused.json or {})["detail"]


def test_the_form_takes_an_expected_output_and_a_schema(site: Site) -> None:
    form = {
        "execute": "cat",
        "expected": "a\r\nb",
        "compare": "tokens",
        "schema": '{"type": "array"}',
    }
    assert site.post("/submit", data=form).status_code == 303
    spec = site.executor.take().task.spec
    assert spec.expected == ExpectedTokens(text=inline_content(b"a\nb"))
    assert spec.check == (JsonFormat(schema={"type": "array"}),)
    refused = site.post("/submit", data=form | {"schema": "{"})
    assert refused.status_code == 422
    assert "schema: The JSON cannot be read" in refused.text


def test_the_form_takes_a_table_of_cases_and_skips_blank_rows(site: Site) -> None:
    form = {
        "execute": "cat",
        "case_stdin": ["1\r\n2", "", "3"],
        "case_expected": ["2", "", ""],
        "case_points": ["", "", "2.5"],
        "compare": "numbers",
        "max_error": "0.01",
    }
    assert site.post("/submit", data=form).status_code == 303
    spec = unpack_inline_cases(site.executor.take().task.spec)
    assert [(case.stdin, case.expected, case.points) for case in spec.cases] == [
        (inline_content(b"1\n2"), inline_content(b"2"), 1),
        (inline_content(b"3"), None, 2.5),
    ]
    assert spec.expected == ExpectedNumbers(abs=0.01, rel=0.01)
