"""What a submitter sees of a task with hidden test cases."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest

from accord.core.grading.cases import combine_case_results, spill_case_results
from accord.core.grading.redaction import (
    SHOW_DIFFERENCES,
    SHOW_SCORE,
    SHOW_TESTS,
    SHOWN_FIELDS,
    redact_hidden_cases,
)
from accord.core.lifecycle.status import summary_of
from accord.core.model.replica import ComparisonRun, Replica
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    Feedback,
    Result,
    SpilledCases,
    StepResult,
    Verdict,
    encode_cases,
    inline_content,
)
from accord.core.model.result import TestIsolation as Isolation
from accord.core.model.spec import CasePackRef
from accord.core.model.task import Task
from tests.support.builders import (
    make_problem,
    make_replica,
    make_spec,
    make_step_result,
    make_task,
)
from tests.support.releases.messages import make_examples

FEEDBACK = Feedback(check="lines", message="Line 1 differs: expected 42, got 1.")
WRONG = CaseResult(verdict=Verdict.WRONG_ANSWER, exit_code=7, feedback=FEEDBACK)
RIGHT = CaseResult(verdict=Verdict.OK, exit_code=0)


def redacted_result(cases: list[CaseResult], show: str, verdict: Verdict | None = None) -> Result:
    """Return what a submitter sees of these results. The first two test cases are samples."""
    steps = [make_step_result(exit_code=case.exit_code) for case in cases]
    full_result = spill_case_results(
        combine_case_results(None, cases, steps, EMPTY_CONTENT, EMPTY_CONTENT, verdict),
        cases,
        inline_content(b"secret"),
        kept_samples=2 if show == SHOW_SCORE else 0,
    )
    tests = CasePackRef(content=inline_content(b"?"), case_count=len(cases), points=1.0)
    spec = make_spec(case_pack=tests, problem=make_problem(samples=2, show=show))
    task = make_task(spec=spec, replicas=(make_replica(result=full_result),))
    result = redact_hidden_cases(task).replicas[0].result
    assert result is not None
    return result


@pytest.mark.parametrize("show", [SHOW_SCORE, SHOW_TESTS, SHOW_DIFFERENCES])
def test_failed_hidden_case_is_listed_first_but_stays_redacted(show: str) -> None:
    result = redacted_result([RIGHT] * 149 + [WRONG], show)
    hidden = [case for case in result.cases if case.index == 149]
    assert [(case.verdict, case.exit_code, case.feedback) for case in hidden] == (
        [] if show == SHOW_SCORE else [(Verdict.WRONG_ANSWER, None, None)]
    )
    assert (result.feedback == FEEDBACK) is (show == SHOW_DIFFERENCES)
    assert result.execute is not None
    assert result.execute.exit_code is None
    assert b"secret" not in msgspec.msgpack.encode(result)


def test_a_sample_that_failed_is_shown() -> None:
    result = redacted_result([RIGHT, WRONG] + [RIGHT] * 148, SHOW_SCORE)
    assert [case.index for case in result.cases] == [1, 0]
    assert result.feedback == result.cases[0].feedback == FEEDBACK


def test_a_failed_sample_does_not_disclose_the_hidden_case_that_decides_the_verdict() -> None:
    crashed = CaseResult(verdict=Verdict.RUNTIME_ERROR, exit_code=42)
    result = redacted_result([WRONG, RIGHT, crashed], SHOW_TESTS, Verdict.RUNTIME_ERROR)
    assert result.execute is not None
    assert (result.verdict, result.execute.exit_code) == (Verdict.RUNTIME_ERROR, None)


def test_unsupported_hidden_test_gets_a_fixed_sentence() -> None:
    case = CaseResult(
        verdict=Verdict.WRONG_ANSWER,
        feedback=Feedback(check="unsupported", message="f returned a SECRET."),
        test_isolation=Isolation(isolated=True, unsupported=1),
    )
    result = redacted_result([RIGHT, RIGHT, case], SHOW_TESTS)
    assert "A hidden test cannot judge" in str(result.feedback)
    assert result.cases[-1].feedback == result.feedback
    assert b"SECRET" not in msgspec.msgpack.encode(result)


def test_score_does_not_show_how_many_hidden_cases_failed() -> None:
    few, many = ([RIGHT] * (150 - count) + [WRONG] * count for count in (1, 148))
    assert redacted_result(few, SHOW_SCORE) == redacted_result(many, SHOW_SCORE)


def test_score_does_not_show_whether_a_hidden_case_failed_worse_than_a_sample() -> None:
    crashed = CaseResult(verdict=Verdict.RUNTIME_ERROR, exit_code=42)
    worse = redacted_result([WRONG, RIGHT, crashed], SHOW_SCORE, Verdict.RUNTIME_ERROR)
    assert worse == redacted_result([WRONG, RIGHT, RIGHT], SHOW_SCORE)


REDACTED_FIELDS: dict[type[msgspec.Struct], set[str]] = {
    Task: {"spec", "replicas", "comparison"},
    Replica: {"credit", "result"},
    Result: {
        "verdict",
        "execute",
        "points",
        "feedback",
        "test_isolation",
        "encoded_cases",
        "spilled_cases",
    },
    StepResult: {
        "exit_code",
        "signal",
        "exception",
        "limit",
        "stdout_truncated",
        "stderr_truncated",
        "wall_time",
        "cpu_time",
        "peak_memory",
        "stdout",
        "stderr",
    },
    CaseResult: {"wall_time", "cpu_time", "peak_memory", "feedback", "test_isolation"},
    SpilledCases: {"file"},
    Isolation: {"reason", "unsupported"},
}
"""The fields that are shown rounded, in part, or under a condition."""
WITHHELD_FIELDS: dict[type[msgspec.Struct], set[str]] = {
    Replica: {"message"},
    ComparisonRun: {"message"},
    Result: {"group_points", "output_files", "dropped_output_files"},
    StepResult: {"processes", "bytes_written"},
    CaseResult: {"exit_code", "signal", "stdout", "stderr", "share", "test_skipped"},
    Isolation: {"write_back", "used_interface", "entry_points"},
}


@pytest.mark.parametrize("type_", SHOWN_FIELDS)
def test_every_field_is_classified_once(type_: type[msgspec.Struct]) -> None:
    """Can a program or a hidden test case influence the new field? Then it must not simply be shown."""
    classes = (SHOWN_FIELDS, REDACTED_FIELDS, WITHHELD_FIELDS)
    classified = [name for fields in classes for name in fields.get(type_, ())]
    assert sorted(classified) == sorted(type_.__struct_fields__)


def walk_structs(value: Any) -> Iterator[msgspec.Struct]:
    if isinstance(value, tuple):
        for item in value:
            yield from walk_structs(item)
    elif type(value) in SHOWN_FIELDS:
        yield value
        for name in REDACTED_FIELDS.get(type(value), ()):
            yield from walk_structs(
                value.cases if name == "encoded_cases" else getattr(value, name)
            )


def test_withheld_fields_have_their_defaults() -> None:
    tests = CasePackRef(content=inline_content(b"?"), case_count=1000, points=1.0)
    spec = make_spec(case_pack=tests, problem=make_problem())
    encoded = encode_cases(make_examples(CaseResult))
    results = [msgspec.structs.replace(r, encoded_cases=encoded) for r in make_examples(Result)]
    task = make_task(
        spec=spec,
        replicas=tuple(make_replica(result=result, message="secret") for result in results),
        comparison=ComparisonRun(message="secret"),
    )
    shown = list(walk_structs(redact_hidden_cases(task)))
    assert {type(value) for value in shown} == SHOWN_FIELDS.keys()
    for value in shown:
        for field in msgspec.structs.fields(value):
            if field.name in WITHHELD_FIELDS.get(type(value), ()):
                assert getattr(value, field.name) in (field.default, {}), field.name


AUTOGRADER = "autograder"
NEVER: set[str] = set()
WITH_TESTS = {SHOW_TESTS, SHOW_DIFFERENCES}
ALWAYS = {SHOW_SCORE, AUTOGRADER, *WITH_TESTS}
MODES_BY_FIELD: dict[type[msgspec.Struct], dict[str, set[str]]] = {
    Result: {
        # These are known before a hidden test case starts.
        "compile": ALWAYS,
        "fetch_time": ALWAYS,
        "toolchain": ALWAYS,
        "isolation": ALWAYS,
        # These have their own tables.
        "execute": ALWAYS,
        "encoded_cases": ALWAYS,
        "test_isolation": ALWAYS,
        "verdict": {AUTOGRADER, *WITH_TESTS},
        "points": ALWAYS,
        "score_visibility": ALWAYS,
        "feedback": {SHOW_DIFFERENCES},
        "spilled_cases": {AUTOGRADER, *WITH_TESTS},
        "group_points": NEVER,
        "output_files": NEVER,
        "dropped_output_files": NEVER,
    },
    StepResult: {
        "cached": ALWAYS,  # only a compile step can be cached
        "limit": {AUTOGRADER, *WITH_TESTS},
        **dict.fromkeys(("wall_time", "cpu_time", "peak_memory"), WITH_TESTS),
        **dict.fromkeys(("exit_code", "signal", "exception", "processes", "bytes_written"), NEVER),
        **dict.fromkeys(("stdout", "stderr", "stdout_truncated", "stderr_truncated"), NEVER),
    },
    CaseResult: {
        **dict.fromkeys(("verdict", "limit", "index", "runs", "test_isolation"), WITH_TESTS),
        **dict.fromkeys(("wall_time", "cpu_time", "peak_memory"), WITH_TESTS),
        **dict.fromkeys(("exit_code", "signal", "stdout", "stderr", "feedback", "share"), NEVER),
        "test_skipped": NEVER,
    },
    Isolation: {
        **dict.fromkeys(("isolated", "unsupported"), ALWAYS),
        **dict.fromkeys(("reason", "write_back", "used_interface", "entry_points"), NEVER),
    },
}
"""For each field of a rejected program's result, the modes in which its value affects the submitter's view.

docs/threat-model.md must name each such field that a program can influence.
"""
STEP = StepResult(wall_time=1e6, cpu_time=1e6)
REJECTED = Result(verdict=Verdict.WRONG_ANSWER, execute=STEP, points=0.0)
replace = msgspec.structs.replace
RESULT_BUILDERS: dict[type[msgspec.Struct], Callable[[dict[str, Any]], Result]] = {
    Result: lambda change: replace(REJECTED, **change),
    StepResult: lambda change: replace(REJECTED, execute=replace(STEP, **change)),
    CaseResult: lambda change: replace(
        REJECTED, encoded_cases=encode_cases([replace(WRONG, **change)])
    ),
    Isolation: lambda change: replace(
        REJECTED, test_isolation=replace(Isolation(isolated=False), **change)
    ),
}
VALID_VALUES: dict[str, list[Any]] = {
    "verdict": [verdict for verdict in Verdict if verdict is not Verdict.OK],
    "limit": ["cpu"],
    "share": [0.5],
    "encoded_cases": [encode_cases([replace(WRONG, index=0)])],
}
"""The values to try for the fields that cannot have arbitrary ones."""


def view_result(result: Result, mode: str, samples: int) -> object:
    """Return the task and the summary that the submitter gets."""
    fields = {"autograder_metadata": EMPTY_CONTENT} if mode == AUTOGRADER else {"show": mode}
    tests = CasePackRef(content=inline_content(b"?"), case_count=1000, points=1.0)
    spec = make_spec(case_pack=tests, problem=make_problem("sum", samples=samples, **fields))
    credit = result.execute.cpu_time if result.execute else 0.0
    replica = make_replica(result=result, credit=credit)
    task = make_task(spec=spec, replicas=(replica,), canonical=replica.number)
    return redact_hidden_cases(task), summary_of(task)


@pytest.mark.parametrize("type_", MODES_BY_FIELD)
def test_each_mode_reveals_only_its_own_fields(type_: type[msgspec.Struct]) -> None:
    build = RESULT_BUILDERS[type_]
    modes = ALWAYS - {AUTOGRADER} if type_ is CaseResult else ALWAYS  # an autograder reports none
    samples = 1 if type_ is Result else 0
    examples = make_examples(type_)
    revealing = {}
    for name in type_.__struct_fields__:
        values = VALID_VALUES.get(name) or [getattr(example, name) for example in examples]
        revealing[name] = {
            mode
            for mode in modes
            for value in values
            if view_result(build({name: value}), mode, samples)
            != view_result(build({}), mode, samples)
        }
    assert revealing == MODES_BY_FIELD[type_]
