"""Reads a problem's English statement for signs that its tests reject right answers.

These are only suspicions. A statement is prose, and no run confirms them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from accord.grader.formats.fields import Row
from accord.grader.replies.messages import is_message, is_model_message, read_message_text
from accord.grader.tasks.kinds.base import Leniency, Tests
from accord.grader.tasks.kinds.stdin import StdinTests
from accord.grader.trials.decisions import Flaw

REPAIRABLE_FLAWS = (Flaw.ANY_CASE, Flaw.SEVERAL_ANSWERS, Flaw.TOLERANCE)
"""The suspicions that ``advise_repair`` has advice for."""
_MAX_SENTENCE_CHARS = 1000
"""Longer ones are examples or tables. This bounds the time of the patterns."""
_SENTENCE_END_PATTERN = re.compile(r"(?<=[.!?])\s+|\n\s*\n|(?<=[a-z$)][.!?])(?=[A-Z])")
"""Scraped statements often have no space between two paragraphs."""
_ANY_CASE_PATTERN = re.compile(
    r"\b(?:print|output|written|answer|letter)\w*\b.*\b(?:any|either|arbitrary) (?:letter )?"
    r"(?:case|register)\b(?!,)"
    r"|\b(?:print|output)\w*\b.*\bin (?:upper|lower)(?: ?case)? or (?:in )?(?:upper|lower)"
    r"|\b(?:judge|checker|output|answer)s?\b.*case.insensitiv"
    r"|\bcase\b.*\b(?:answer|output)\b.*(?:does not|doesn't) matter",
    re.IGNORECASE,
)
_SEVERAL_ANSWERS_PATTERN = re.compile(
    r"\b(?:multiple|several|many|more than one)\b.*\b(?:print|output|return|pick|find)\w* +any\b"
    r"|(?<!not )\b(?:print|output|return) +any(?: *[.,]| (?:of|one|such|valid|possible|correct)\b)"
    r"|(?<!not )\b(?:print|output|return) +any \w+ (?:of|that|which)\b"
    r"|\bany\b.*\b(?:will be|is|are) (?:accepted|considered correct)"
    r"|\bany (?:one )?(?:of them|one|(?:\w+ )?(?:answer|solution)) will do",
    re.IGNORECASE,
)
_ANY_ORDER_PATTERN = re.compile(r"\bin (?:any|arbitrary) order", re.IGNORECASE)
_OUTPUT_VERB_PATTERN = re.compile(r"\b(?:print|output|return)\w*\b", re.IGNORECASE)
_LIST_PATTERN = re.compile(r" (?:all|each|every|an? (?:list|array))\b", re.IGNORECASE)
_ONE_VALUE_PATTERN = re.compile(
    r"\W*(?:(?:a single|one|an) (?:integer|number)"
    r"|the (?:\w+ ){0,2}(?:number|count|sum|cost|time|score|length|probability))\b"
    r"(?!.*\b(?:then|followed|and (?:the|their|all))\b)",
    re.IGNORECASE,
)
_OTHER_CLAUSE_PATTERN = re.compile(
    r"\b(?:ways|how many|whether|if|can|may|allowed|given|(?:by|after|when) \w+ing)\b",
    re.IGNORECASE,
)
_INTERACTIVE_PATTERN = re.compile(
    r"\binteractive (?:problem|task)\b|\b(?:problem|task) is interactive\b|\binteractor\b"
    r"|idleness limit|\bflush (?:the |your )?(?:standard )?output",
    re.IGNORECASE,
)
_TOLERANCE_PATTERN = re.compile(
    r"\b(?:absolute|relative)\b.*\b(?:error|difference|precision|accuracy)\b", re.IGNORECASE
)
_ERROR_PATTERN = re.compile(
    r"(?:10(?:<sup>|\W{0,8}?)|1[eE])[-−] ?(?P<exponent>\d{1,2})\b|\b0\.(?P<decimals>0*1)\b"  # noqa: RUF001 - a minus
)


def find_suspicions(row: Row, tests: Tests) -> dict[Flaw, str]:
    """Return what the statement allows but the tests would reject, each with the sentence that says so."""
    # The rows that a query returns are compared as a set, and by their values.
    compares_rows = isinstance(tests, StdinTests) and tests.sql and tests.sql.compares_rows
    if (leniency := tests.leniency) is None or compares_rows:
        return {}

    suspicions: dict[Flaw, str] = {}
    for text in _list_texts(row.list_values("statement")):
        for sentence in _SENTENCE_END_PATTERN.split(text):
            line = " ".join(sentence.split())
            for flaw in _list_flaws(line, leniency) if len(line) <= _MAX_SENTENCE_CHARS else ():
                suspicions.setdefault(flaw, line)
    return suspicions


def advise_repair(suspicions: Mapping[Flaw, str], tests: Tests) -> str | None:
    """Return what to change in one row, so that its tests accept what its statement allows."""
    if suspicions.keys().isdisjoint(REPAIRABLE_FLAWS):
        return None
    if not isinstance(tests, StdinTests):
        return "Write this row's tests as Python code that accepts each right answer."
    if Flaw.SEVERAL_ANSWERS in suspicions:
        return 'Give this row a "checker": a program that accepts each right answer.'

    comparison: dict[str, Any] = {"type": "tokens"}
    if tests.comparison.get("type") == "numbers":
        comparison = {key: value for key, value in tests.comparison.items() if key != "file"}
    if sentence := suspicions.get(Flaw.TOLERANCE):
        tolerance = _read_tolerance(sentence)
        words = {"abs": "absolute", "rel": "relative"}
        allowed = {key: tolerance for key, word in words.items() if word in sentence.lower()}
        comparison |= {"type": "numbers", **allowed}
    if Flaw.ANY_CASE in suspicions or tests.leniency.ignores_case:
        comparison["ignore_case"] = True
    return f'Add to this row: "checker": {json.dumps(comparison)}'


def _list_texts(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, list):
        for item in value:
            yield from _list_texts(item)
    elif is_message(value) and not is_model_message(value):
        yield read_message_text(value)
    elif isinstance(value, dict):  # NeMo Gym's request
        yield from _list_texts(value.get("input"))


def _list_flaws(sentence: str, leniency: Leniency) -> Iterator[Flaw]:
    if _INTERACTIVE_PATTERN.search(sentence):
        yield Flaw.INTERACTIVE
    if leniency.has_checker:
        return
    if not leniency.ignores_case and _ANY_CASE_PATTERN.search(sentence):
        yield Flaw.ANY_CASE
    if _TOLERANCE_PATTERN.search(sentence):
        if _read_tolerance(sentence) > leniency.tolerance:
            yield Flaw.TOLERANCE
    elif _SEVERAL_ANSWERS_PATTERN.search(sentence) or _allows_any_order(sentence):
        yield Flaw.SEVERAL_ANSWERS


def _allows_any_order(sentence: str) -> bool:
    """Return whether "in any order" is said of the output, and not of something in the problem's story.

    >>> _allows_any_order("Print the indices of the books in any order.")
    True
    >>> _allows_any_order("Print the number of ways to arrange the books in any order.")
    False
    """
    for order in _ANY_ORDER_PATTERN.finditer(sentence):
        *before_verb, printed = _OUTPUT_VERB_PATTERN.split(sentence[: order.start()])
        is_story = _ONE_VALUE_PATTERN.match(printed) or _OTHER_CLAUSE_PATTERN.search(printed)
        if before_verb and (_LIST_PATTERN.match(printed) or not is_story):
            return True
    return False


def _read_tolerance(sentence: str) -> float:
    """Return the error that a sentence allows, or 0 if it names none.

    >>> _read_tolerance("at most $10^{-4}$"), _read_tolerance("below 0.01")
    (0.0001, 0.01)
    """
    if not (error := _ERROR_PATTERN.search(sentence)):
        return 0.0
    return float(f"1e-{error['exponent'] or len(error['decimals'])}")
