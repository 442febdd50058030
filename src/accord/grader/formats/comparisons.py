"""Chooses how outputs are compared with the expected ones, if a problem has no checker."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.serialization import check_constraints
from accord.core.model.spec import ExpectedOutput, shorthand_types
from accord.grader.formats.checkers import build_checker
from accord.grader.guest.contest_suite import ABSOLUTE_TOLERANCE, RELATIVE_TOLERANCE
from accord.grader.guest.yes_no_checker import YES_NO_PATTERN
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.kinds.base import read_guest_file

COMPARISON_TYPES = shorthand_types(ExpectedOutput)
_LETTER_PATTERN = re.compile("[A-Za-z]")
_FRACTION_PATTERN = re.compile(r"(?<!\S)[-+]?(?:\d+\.\d*|\.\d+|\d(?=[eE]-))(?:[eE][-+]?\d+)?(?!\S)")
_LARGE_INTEGER_PATTERN = re.compile(r"(?<!\S)[-+]?\d{6,}(?!\S)")


def choose_comparison(outputs: Sequence[str]) -> dict[str, Any]:
    """Return how to compare with a problem's outputs. Only a problem with fractions has a tolerance.

    >>> choose_comparison(["007", "v1.2"]), choose_comparison(["0.5", "2"])
    ({'type': 'tokens'}, {'type': 'numbers', 'abs': 1e-05, 'rel': 1e-06})

    A relative tolerance would accept a large integer that is off by one.

    >>> choose_comparison(["0.5 2000000"])
    {'type': 'numbers', 'abs': 1e-05}
    """
    candidates = (
        text for text in outputs if "." in text or "e-" in text
    )  # faster than the pattern
    if not any(map(_FRACTION_PATTERN.search, candidates)):
        return {"type": "tokens"}
    has_large_integers = any(map(_LARGE_INTEGER_PATTERN.search, outputs))
    relative = {} if has_large_integers else {"rel": RELATIVE_TOLERANCE}
    return {"type": "numbers", "abs": ABSOLUTE_TOLERANCE, **relative}


def choose_yes_no_comparison(outputs: Sequence[str], store: ContentStore) -> Fields:
    """Return open-r1's comparison: by words, in which only "yes" and "no" may have any case."""
    if not any(map(YES_NO_PATTERN.search, outputs)):
        return {"type": "tokens"}
    if not any(_LETTER_PATTERN.search(YES_NO_PATTERN.sub("", text)) for text in outputs):
        return {"type": "tokens", "ignore_case": True}  # the same, without a checker's sandbox
    return build_checker("python", {"main.py": read_guest_file("yes_no_checker.py")}, store)


def apply_compare_option(option: Mapping[str, Any], outputs: Sequence[str]) -> Fields:
    """Return the user's comparison. Unless it has another type, it only changes the usual one.

    >>> apply_compare_option({"ignore_case": True}, ["Yes 0.5"])
    {'type': 'numbers', 'abs': 1e-05, 'rel': 1e-06, 'ignore_case': True}
    >>> apply_compare_option({"type": "lines"}, ["Yes 0.5"])
    {'type': 'lines'}
    """
    usual = choose_comparison(outputs)
    is_same_type = option.get("type", usual["type"]) == usual["type"]
    return {**usual, **option} if is_same_type else dict(option)


def parse_compare_option(value: str | Mapping[str, Any]) -> Fields:
    """Return a comparison, given its type or its fields. Raises ValueError."""
    option = {"type": value} if isinstance(value, str) else dict(value)
    if not option.keys().isdisjoint(("abs", "rel")):
        option.setdefault("type", "numbers")
    fields = {"type": "tokens", **option}
    if fields["type"] not in COMPARISON_TYPES:
        raise ValueError(f"The comparison's type must be one of: {', '.join(COMPARISON_TYPES)}.")
    try:
        comparison = msgspec.convert(fields, ExpectedOutput)
        check_constraints(comparison, "")
    except (msgspec.ValidationError, Invalid) as error:
        raise ValueError(f"The comparison is not valid: {error}") from error
    known = {"type", *comparison.__struct_fields__} - {"text", "file"}  # those come from the row
    if unknown := sorted(option.keys() - known):
        raise ValueError(
            f"The comparison {fields['type']} has no field {unknown[0]}. It has: "
            f"{', '.join(sorted(known))}."
        )
    return option
