"""Finds the fields by which a row says that its problem is interactive. Its statement does not count."""

from __future__ import annotations

from accord.grader.formats.encodings import decode_text
from accord.grader.formats.fields import Row, is_blank

TRANSCRIPTS_MESSAGE = "Its tests are transcripts of a dialogue, which cannot judge a program."
_DIALOGUE_NAMES = ("interaction_format", "interactor")
_FLAG_NAMES = ("interactive", "is_interactive")
_LABEL_NAMES = ("cf_tags", "tags", "raw_tags", "type", "problem_type", "task_type", "judge_type")
"""CodeContests, open-r1, xCodeEval and TACO have Codeforces' tags in the first three."""


def has_interaction_format(row: Row) -> bool:
    """Return whether open-r1's field describes a dialogue. Its harness runs no such problem."""
    return _has_content(row.fields.get("interaction_format"))


def describe_interaction(row: Row) -> str:
    """Return a sentence about the field that says that a problem is interactive, or an empty string."""
    fields = row.fields
    names = [
        *(name for name in _DIALOGUE_NAMES if _has_content(fields.get(name))),
        *(name for name in _FLAG_NAMES if str(fields.get(name)).lower() in ("true", "1", "1.0")),
        *(name for name in _LABEL_NAMES if "interactive" in _list_labels(fields.get(name))),
    ]
    return f"It is interactive, as its field {names[0]} says." if names else ""


def _has_content(value: object) -> bool:
    return bool(value) and not is_blank(value)


def _list_labels(value: object) -> list[str]:
    """Return the labels in a list, or in a text.

    >>> _list_labels("['math', 'Interactive']"), _list_labels("math, non-interactive")
    (['math', 'interactive'], ['math', 'non-interactive'])
    """
    labels = decode_text(value)
    if isinstance(labels, str):
        labels = labels.split(",")
    if not isinstance(labels, list | tuple):
        return []
    return [label.strip().lower() for label in labels if isinstance(label, str)]
