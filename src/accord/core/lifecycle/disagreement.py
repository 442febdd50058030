"""Says where the results of a task's replicas differ."""

from __future__ import annotations

import itertools

import msgspec

from accord.core.grading.diff import DIFF_FUNCTIONS, excerpt, first_difference
from accord.core.grading.redaction import has_hidden_cases
from accord.core.lifecycle.validator import replicas_agree
from accord.core.model.replica import Outcome, Validity
from accord.core.model.result import Result, StepResult
from accord.core.model.spec import (
    Comparator,
    DefaultComparator,
    FilesComparator,
    type_tag,
)
from accord.core.model.task import Task


def has_differing_results(task: Task) -> bool:
    """Return whether a task has no accepted result, because its results differ.

    That includes results that are not identical, and still wait for their comparator.
    """
    if task.canonical is not None:
        return False
    is_inconclusive = any(replica.validity is Validity.INCONCLUSIVE for replica in task.replicas)
    return is_inconclusive or (task.comparison is not None and task.comparison.sendable)


def describe_differing_results(task: Task) -> str:
    """Return a sentence that says where a task's results differ, or an empty string if they do not."""
    if not has_differing_results(task):
        return ""
    if has_hidden_cases(task):  # the place could reveal them
        return "The results differ."

    comparator = task.spec.redundancy.comparator
    results = {
        r.number: r.result for r in task.replicas if r.result and r.outcome is Outcome.SUCCESS
    }
    for (number, result), (other_number, other) in itertools.pairwise(results.items()):
        # If only a comparison run could tell, the bytes decide.
        if any(replicas_agree(rule, result, other) for rule in (DefaultComparator(), comparator)):
            continue
        place, values = _locate_difference(comparator, result, other)
        if values is None:
            return f"The results differ in {place}, between replicas {number} and {other_number}."
        return (
            f"The results differ in {place}: replica {number} has {values[0]}, and replica "
            f"{other_number} has {values[1]}."
        )
    return "The results differ."


def _locate_difference(
    comparator: Comparator, first: Result, second: Result
) -> tuple[str, tuple[str, str] | None]:
    """Return the place of the first difference, and what each result has there if that is known."""
    endings = _describe_ending(first), _describe_ending(second)
    if endings[0] != endings[1]:
        return "how the program ended", endings
    for number, (case, other) in enumerate(zip(first.cases, second.cases, strict=False), 1):
        if case.verdict != other.verdict:
            return f"test case {(case.index or number - 1) + 1}", (case.verdict, other.verdict)

    stdout, other_stdout = ((result.execute or StepResult()).stdout for result in (first, second))
    if stdout.digest != other_stdout.digest and not isinstance(comparator, FilesComparator):
        if stdout.inline is None or other_stdout.inline is None:
            return "the standard output", None
        return _locate_in_output(comparator, stdout.inline, other_stdout.inline)

    paths = getattr(comparator, "paths", sorted({*first.output_files, *second.output_files}))
    for path in paths:
        file = first.output_files.get(path)
        other_file = second.output_files.get(path)
        if (file and file.digest) != (other_file and other_file.digest):
            return f"the file {excerpt(path)}", None
    return "their test cases", None


def _describe_ending(result: Result) -> str:
    step = result.execute or StepResult()
    if step.limit is None and step.exit_code:
        return f"exit code {step.exit_code}"
    if step.limit is None and step.signal:
        return f"signal {step.signal}"
    return f"the verdict {result.verdict}"


def _locate_in_output(
    comparator: Comparator, first: bytes, second: bytes
) -> tuple[str, tuple[str, str] | None]:
    if type_tag(comparator) in DIFF_FUNCTIONS:
        options = msgspec.structs.asdict(comparator)
        difference = first_difference(type_tag(comparator), options, first, second)
    else:
        difference = first_difference("exact", {}, first, second)
    if not difference or not difference.get("location"):
        return "the standard output", None

    place = f"{difference['location']} of the output"
    if "expected" not in difference or "actual" not in difference:
        return place, None
    left, right = (difference[side].removesuffix("\\n") for side in ("expected", "actual"))
    return (place, (f"“{left}”", f"“{right}”")) if left != right else (place, None)
