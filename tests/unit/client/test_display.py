"""Results as Python's prompt and a notebook show them."""

from __future__ import annotations

import html
import re

import pytest

from accord.client import Batch, Case, Event, Executor, Problem, Task
from accord.grader import Reward

HOSTILE = "</pre><script>alert(1)</script>\n\x1b\ud800"
LONG = HOSTILE * 2000
TASK = Task.from_json(
    {
        **dict.fromkeys(("id", "name", "reason", "language", "isolation"), HOSTILE),
        **dict.fromkeys(("stdout", "stderr", "compile_stderr"), LONG),
        "status": "wrong_answer",
        "feedback": {"message": LONG},
        "outputs": [{"name": HOSTILE}],
        "cases": [{"number": 1, "name": HOSTILE, "verdict": "wrong_answer"}] * 100,
    }
)
BATCH = Batch(id=HOSTILE, name=LONG, explanation=HOSTILE, counts={HOSTILE: 1}, template={"": LONG})


@pytest.mark.parametrize(
    "result",
    [
        TASK,
        BATCH,
        Case(number=1, stdout=LONG),
        Event(id="1", kind="output", data=b"x" * 9999),
        Executor(name="a", languages={"c": LONG}),
        Problem(name="sum", statement=LONG),
        Reward(value=0, status="wrong_answer", reason=LONG, code=LONG),
    ],
    ids=lambda result: type(result).__name__,
)
def test_a_repr_is_one_short_line(result):
    assert repr(result).isprintable()
    assert len(repr(result)) < 200


def test_a_repr_has_the_id_and_the_result():
    task = Task(id="01J", status="success", verdict="ok", score=0, stdout="42\n")
    assert repr(task) == r"<Task id='01J' status='success' verdict='ok' score=0 stdout='42\n'>"


@pytest.mark.parametrize("result", [TASK, BATCH], ids=["task", "batch"])
def test_the_html_view_shows_untrusted_text_as_text(result):
    page = result._repr_html_()
    own_tags = {"div", "strong", "table", "tr", "th", "td", "details", "summary", "pre"}
    assert set(re.findall(r"</?(\w+)", page)) <= own_tags
    assert "<script>alert(1)</script>\n\\x1b\\ud800" in html.unescape(page)
    assert len(page.encode()) < 50_000
