"""The layouts of rows. CONTRIBUTING.md says how to add one."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord.grader.errors import DataError
from accord.grader.formats import codeforces, commands, contests, multipl_e, scripts
from accord.grader.formats.pairs import has_outputs
from accord.grader.formats.sources import ProblemSource
from accord.grader.tasks.kinds.base import Tests

MBPP_PREFIX = "Mbpp/"
"""The prefix that EvalPlus puts before the numbers of MBPP problems."""


class Layout(msgspec.Struct, frozen=True):
    """How some data sets arrange their tests in a row."""

    name: str
    detect: Callable[[ProblemSource], bool]
    read: Callable[[ProblemSource], Tests]
    """Raises DataError, and the errors of the source's store."""
    is_generic: bool = False
    """True if it is known only by the shape of its tests. It then yields to any other layout."""
    format_id: Callable[[str, str], str] = lambda problem_id, _language: problem_id
    """Returns a problem's id, given the row's id and its language."""
    describe_missing_tests: Callable[[ProblemSource], str] = lambda _: ""
    """Returns a sentence if the row shows that it has only a part of its problem's tests."""


def _read_code(source: ProblemSource) -> Tests:
    is_command = source.name == "test_command"
    return commands.read_command(source) if is_command else scripts.read_scripts(source)


LAYOUTS = (
    Layout("EvalPlus", scripts.is_evalplus, scripts.read_evalplus),
    Layout(
        "MBPP",
        scripts.is_mbpp,
        scripts.read_mbpp,
        format_id=lambda number, _: MBPP_PREFIX + number if number.isdecimal() else number,
    ),
    Layout(
        "MultiPL-E",
        lambda source: multipl_e.is_multipl_e(source.row.fields),
        multipl_e.read_multipl_e,
        format_id=lambda name, language: f"{language}/{name}",
    ),
    Layout("code-r1", scripts.is_code_r1, scripts.read_code_r1),
    Layout("APPS", contests.is_apps, contests.read_apps),
    Layout(
        "LiveCodeBench",
        contests.is_livecodebench,
        contests.read_livecodebench,
        describe_missing_tests=contests.describe_missing_tests,
    ),
    Layout(
        "CodeContests",
        contests.is_codecontests,
        contests.read_codecontests,
        describe_missing_tests=contests.describe_missing_tests,
    ),
    Layout("Code-Contests-Plus", contests.is_codecontests_plus, contests.read_codecontests_plus),
    Layout(
        "Codeforces",
        codeforces.is_codeforces,
        codeforces.read_codeforces,
        describe_missing_tests=codeforces.describe_missing_tests,
    ),
    Layout(
        "inputs and outputs",
        lambda source: has_outputs(source.value),
        contests.read_inputs_and_outputs,
        is_generic=True,
    ),
    Layout(
        "code",
        lambda source: not has_outputs(source.value),
        _read_code,
        is_generic=True,
    ),
)


def find_layout(source: ProblemSource) -> Layout:
    """Return the one layout that a row has. Raises DataError if it has several."""
    matches = [layout for layout in LAYOUTS if layout.detect(source)]
    layout, *rivals = [layout for layout in matches if not layout.is_generic] or matches
    if rivals:
        raise DataError(
            f"It has the fields of both {layout.name} and {rivals[0].name}. Remove those of one."
        )
    return layout
