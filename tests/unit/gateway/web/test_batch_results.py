"""What a batch's page says about its tasks: outputs, function calls, and failures by cause."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Callable
from typing import Any

import pytest

from accord.core.lifecycle.status import Reason, Status
from accord.core.model.result import Feedback, Result, StepResult, Verdict, inline_content
from accord.core.model.user import Role
from accord.gateway.api.responses import SummaryOut
from accord.gateway.web.widgets import batch_failures, batch_tasks
from accord.gateway.web.widgets.verdict import label_status
from tests.support.builders import make_result
from tests.support.site import Site
from tests.unit.gateway.api.test_batches import submit
from tests.unit.gateway.web.test_batch_pages import HOSTILE, page_of, section


def text_of(markup: str) -> str:
    assert HOSTILE not in markup
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", markup)).split())


def run_sweep(site: Site, count: int, result_for: Callable[[int], Result]) -> dict[str, Any]:
    template = {"compile": {"command": "make"}, "execute": {"command": "f {n}"}}
    batch = submit(site, template=template, parameters={"n": {"range": [0, count]}})
    for _ in range(count):
        job = site.executor.take()
        site.executor.finish(job, result_for(int(job.task.parameters["n"])))
    return batch


def ended(stderr: str, verdict: Verdict = Verdict.RUNTIME_ERROR, **step: Any) -> Result:
    execute = StepResult(stderr=inline_content(stderr.encode()), **(step or {"exit_code": 1}))
    return make_result(verdict=verdict, execute=execute)


def test_table_has_parameters_and_outputs_on_pages(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(batch_tasks, "PAGE_ROWS", 2)
    outputs = [b"0.5\n", f"progress\n{HOSTILE}\n\n".encode(), b"x" * 5000]
    batch = run_sweep(
        site,
        3,
        lambda n: make_result(execute=StepResult(exit_code=0, stdout=inline_content(outputs[n]))),
    )
    first = section(page_of(site, batch), "tasks")
    assert re.search(
        rf"Task n Output Status Time #0 0 0.5 success .* #1 1 … {re.escape(HOSTILE)} success",
        text_of(first),
    )
    (next_url,) = re.findall(r'rel="next" href="([^"#]+)', first)
    second = text_of(section(site.get(next_url).text, "tasks"))
    assert f"#2 2 …{'x' * 198}… success" in second
    assert "#1" not in second
    assert "Next page" not in second
    assert site.get(f"{batch['links']['page']}?cursor=nonsense").status_code == 422


def test_failures_are_grouped_by_ending_and_last_line(site: Site) -> None:
    compiler = StepResult(exit_code=1, stderr=inline_content(b"a.c:1: error: no x\n 1 | x\n"))
    results = [
        ended("Traceback\n  line 3\nValueError: 0.5 is not in 'a'\n"),
        ended("other\nValueError: -12 is not in 'b'\n"),
        ended(f"{HOSTILE}\n    at f (main.js:1)\n\nNode.js v18\n"),
        ended("step one", Verdict.TIME_LIMIT, signal=9, limit="wall"),
        ended("step two", Verdict.TIME_LIMIT, signal=9, limit="wall"),
        ended("", signal=11),
        make_result(verdict=Verdict.COMPILE_ERROR, compile=compiler, execute=None),
        make_result(verdict=Verdict.WRONG_ANSWER, feedback=Feedback(check="x", message="Not 2.")),
        make_result(),
    ]

    text = text_of(section(page_of(site, run_sweep(site, 9, results.__getitem__)), "failing"))

    for expected in (
        "runtime error 4 tasks 2 tasks exit code 1 ValueError: 0.5 is not in 'a' n=0 n=1",
        "time limit 2 tasks 2 tasks step one n=3 n=4",
        f"1 task exit code 1 {HOSTILE} n=2",
        "1 task SIGSEGV (11) no message n=5",
        "compile error 1 task 1 task a.c:1: error: no x n=6",
        "wrong answer 1 task 1 task Not 2. n=7",
    ):
        assert expected in text
    assert "sample" not in text


def test_lists_say_each_verdict_once_and_as_the_task_page_does(site: Site) -> None:
    results = [ended(""), ended("", Verdict.TIME_LIMIT, signal=9, limit="wall")]
    batch = run_sweep(site, 2, results.__getitem__)
    for path, name in ((batch["links"]["page"], "tasks"), ("/tasks", "list"), ("/", "latest")):
        page = site.get(path).text
        text = text_of(page.partition(f'id="{name}"')[2])
        assert ("runtime error" in text, "time limit" in text) == (True, True), path
        assert not re.search('run.failed|(status|dot|outcome)-danger"(?!>failed)', page), path


def test_the_api_counts_and_filters_by_verdict_and_keeps_its_statuses(site: Site) -> None:
    results = [ended(""), ended("", Verdict.TIME_LIMIT, signal=9, limit="wall")]
    batch = site.get(run_sweep(site, 2, results.__getitem__)["links"]["self"]).get_json()
    assert batch["counts"] == {"run_failed": 2}
    assert batch["display_counts"] == {"runtime_error": 1, "time_limit": 1}
    (task,) = site.get("/api/v1/tasks?status=time_limit").get_json()["items"]
    assert (task["status"], task["verdict"]) == ("run_failed", "time_limit")
    assert site.get("/api/v1/tasks?status=run_failed").get_json()["total"] == 2
    assert 'value="run_failed" checked' in site.get("/tasks?status=run_failed").text


def test_lists_show_only_the_labels_that_users_chose(site: Site) -> None:
    for labels in ({"app": "grader", "tests": "digest"}, {"accord.cache": "digest", "my": "own"}):
        submit(site, tasks=[{"execute": {"command": "true"}, "labels": labels}], labels=labels)
    for path in ("/tasks", "/batches"):
        assert "my:own" in site.get(path).text
        assert ":digest" not in site.get(path).text


def test_every_reason_for_a_missing_result_has_its_own_label() -> None:
    tasks = [SummaryOut.model_construct(status=Status.FAILED, reason=reason) for reason in Reason]
    assert len(set(map(label_status, tasks))) == len(Reason)


def test_many_failures_are_sampled_from_the_whole_batch(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(batch_failures, "MAX_SAMPLED_TASKS", 5)
    rare = make_result(verdict=Verdict.WRONG_ANSWER)
    results = [*12 * [ended("low")], *3 * [ended("high")], rare]
    batch = run_sweep(site, 16, results.__getitem__)
    text = text_of(section(page_of(site, batch), "failing"))
    assert "a sample of 4 out of 15 tasks 3 tasks exit code 1 low" in text
    assert "1 task exit code 1 high" in text
    assert "wrong answer 1 task" in text


@pytest.mark.parametrize("crashed", [False, True])
def test_function_calls_are_listed_and_their_errors_grouped(site: Site, crashed: bool) -> None:
    task = {"language": "python", "source": "pass", "warm_worker": "calls"}
    batch = submit(site, tasks=[task, task | {"name": "f(9)"}])
    calls = [{"call": f"f({n})", "error": f"KeyError: {n}"} for n in range(2)]
    lines = "".join(f"{json.dumps(c)}\n" for c in (*calls, {"call": "f(2)", "result": HOSTILE}))
    result = make_result(
        verdict=Verdict.RUNTIME_ERROR,
        execute=StepResult(signal=11) if crashed else StepResult(exit_code=1),
        output_files={"calls.jsonl": inline_content(lines.encode())},
    )
    job = site.executor.take()
    site.executor.finish(job, result)
    own_page = site.get(f"/tasks/{job.task.id}").text
    assert f"f(1) KeyError: 1 f(2) {HOSTILE}" in text_of(section(own_page, "calls"))
    page = page_of(site, batch)
    assert f"f(1) KeyError: 1 f(2) {HOSTILE} f(9) pending" in text_of(section(page, "tasks"))
    failures = text_of(section(page, "failing"))
    assert "2 calls KeyError: 0 f(0) f(1)" in failures
    assert ("SIGSEGV" in failures, "exit code" in failures) == (crashed, False)


def test_only_administrators_are_shown_how_to_add_a_machine(auth_site: Site) -> None:
    for role in (Role.ADMIN, Role.SUBMITTER):
        page = auth_site.get("/executors", token=auth_site.token("ann", role)).text
        assert (
            ("accord up --join" in page)
            == ("TOKEN accord node join" in page)
            == (role is Role.ADMIN)
        )
