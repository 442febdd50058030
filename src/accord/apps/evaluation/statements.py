"""Reads a problem's English statement for signs that its tests reject right answers.

These are only suspicions. A statement is prose, and no run confirms them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from accord.grader.formats.fields import Row
from accord.grader.replies.messages import is_message, is_model_message, read_message_text
from accord.grader.tasks.kinds.base import Leniency, Tests
from accord.grader.trials.decisions import Flaw

_MAX_SENTENCE_CHARS = 1000
"""Longer ones are examples or tables. This bounds the time of the patterns."""
_SENTENCE_END_PATTERN = re.compile(r"(?<=[.!?])\s+|\n\s*\n")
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
    r"|\b(?:print|output|return) +any(?: *[.,]| (?:of|one|such|valid|possible|correct)\b)"
    r"|\b(?:print|output|return) +any \w+ (?:of|that|which)\b"
    r"|\b(?:print|output|return)\w*\b.*\bin (?:any|arbitrary) order"
    r"|\bany\b.*\b(?:(?:will be|is|are) (?:accepted|considered correct)|will do)",
    re.IGNORECASE,
)
_INTERACTIVE_PATTERN = re.compile(
    r"\binteractive (?:problem|task)\b|\b(?:problem|task) is interactive\b|\binteractor\b"
    r"|idleness limit|\bflush (?:the |your )?(?:standard )?output"
    r"|^interactive$|'interactive'",  # Codeforces' tag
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
    if (leniency := tests.leniency) is None:
        return {}
    suspicions: dict[Flaw, str] = {}
    for text in _list_texts(row.list_values("statement")):
        for sentence in _SENTENCE_END_PATTERN.split(text):
            line = " ".join(sentence.split())
            for flaw in _list_flaws(line, leniency) if len(line) <= _MAX_SENTENCE_CHARS else ():
                suspicions.setdefault(flaw, line)
    return suspicions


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
    elif _SEVERAL_ANSWERS_PATTERN.search(sentence):
        yield Flaw.SEVERAL_ANSWERS


def _read_tolerance(sentence: str) -> float:
    """Return the error that a sentence allows, or 0 if it names none.

    >>> _read_tolerance("at most $10^{-4}$"), _read_tolerance("below 0.01")
    (0.0001, 0.01)
    """
    if not (error := _ERROR_PATTERN.search(sentence)):
        return 0.0
    return float(f"1e-{error['exponent'] or len(error['decimals'])}")
