"""Problems, tasks and results for the tests of the grader's steps. Nothing here needs a server."""

from __future__ import annotations

import hashlib
from typing import IO, Any

from accord.grader.formats.fields import Row
from accord.grader.formats.problems import read_problem
from accord.grader.options import ReadOptions, TaskOptions
from accord.grader.replies.extraction import Code
from accord.grader.tasks.builder import ProgramToJudge, TaskBuilder
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.kinds.base import DATA_ISOLATION
from accord.grader.tasks.problem import Problem
from accord.grader.verdicts.outcomes import SampleResult, read_outcome

STDIN = {"inputs": ["1", "2"], "outputs": ["3", "4"]}
CALLS = {"fn_name": "f", "inputs": [[1], [2]], "outputs": [3, 4]}
ASSERTIONS = {"tests": ["assert f(1) == 3", "assert f(2) == 4"]}


def refer(file: IO[bytes]) -> dict[str, str]:
    return {"sha256": hashlib.sha256(file.read()).hexdigest()}


def make_problem(row: dict[str, Any]) -> Problem:
    return read_problem(Row(row, {}), ContentStore(refer), ReadOptions())


def make_program(row: dict[str, Any], code: str = "pass", **changes: Any) -> ProgramToJudge:
    problem = make_problem(row)
    fields = {"code": Code(code), "language": problem.language, "isolation": DATA_ISOLATION}
    return ProgramToJudge(problem=problem, name="0", **fields | changes)  # type: ignore[arg-type]  # any field


def build_task(program: ProgramToJudge, **options: Any) -> dict[str, Any]:
    return TaskBuilder(ContentStore(refer), TaskOptions(**options)).build(program)


def make_outcome(verdict: str | None = "ok", **fields: Any) -> SampleResult:
    """Return the outcome for a line of a batch's results that has these fields."""
    line = dict.fromkeys(("feedback", "error", "error_class", "score", "wall_time", "cpu_time"))
    status = {"ok": "success", None: "failed"}.get(verdict, "run_failed")
    return read_outcome(
        line | {"id": "task", "labels": {}, "status": status, "verdict": verdict} | fields
    )
