"""The tags around a model's reasoning."""

from __future__ import annotations

from typing import Any

import pytest

from accord.grader import Grader
from accord.grader.replies.extraction import Target, extract_code
from accord.grader.replies.reasoning import (
    closes_unopened_reasoning,
    ends_in_reasoning,
    open_reasoning,
)
from accord.grader.replies.tags import USUAL_TAGS, add_own_tags

DRAFT = "Let me try.\n```python\ndef f(): return 0\n```\nBut wait"
ANSWER = "def f(): return 1\n"
OWN_PAIRS = [("◁think▷", "◁/think▷"), ("(plan)\n", "(end)"), ("PLAN", "/PLAN"), ("[R", "[R.end]")]


@pytest.mark.parametrize(
    ("opening", "closing", "tags"),
    [
        ("<|channel>thought", "<channel|>", USUAL_TAGS),
        ("<think>", "</think>", add_own_tags("<a>", "</a>")),
        *((*pair, add_own_tags(*pair)) for pair in OWN_PAIRS),
    ],
)
def test_only_code_after_the_closing_tag_counts(opening, closing, tags):
    def extract(reply: Any) -> str | None:
        code = extract_code(reply, Target(names=("f",)), tags)
        return None if code.refusal else code.text

    finished = f"{DRAFT}\n{closing}```python\n{ANSWER}```"

    assert extract(f"{opening}\n{DRAFT}") is None
    assert extract(f"{opening}\n{finished}") == ANSWER
    assert extract(open_reasoning(finished)) == ANSWER
    assert closes_unopened_reasoning(finished, tags)
    assert ends_in_reasoning(f"Add.\n{opening}\n", tags)
    assert not ends_in_reasoning(f"Add.\n{opening}\n{closing}\n", tags)


def test_code_may_quote_a_models_own_tags():
    code = "def f(): return '<r>' + '</r>'\n"
    reply = f"<r>Easy.</r>\n```python\n{code}```"
    assert extract_code(reply, Target(names=("f",)), add_own_tags("<r>", "</r>")).text == code


@pytest.mark.parametrize("tags", ["<>", ["<a>"], ["<a>", " "], ["--", "--"], ["a\nb", "c"], [1, 2]])
def test_tags_that_cannot_work_are_refused_at_once(tags):
    with pytest.raises(ValueError, match=r"reasoning.tags"):
        Grader("http://localhost", reasoning_tags=tags)
