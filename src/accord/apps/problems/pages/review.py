"""The page on which staff review one student: the code, the failed tests, the points and the comment."""

from __future__ import annotations

import io
import shlex
import zipfile
import zlib
from collections.abc import Iterator
from functools import partial
from typing import Any

import msgspec
from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.problems.catalog.services import get_graded_assignment, open_case_pack
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.services import get_graded_course, list_members
from accord.apps.problems.forms import read_changes, read_number, read_text
from accord.apps.problems.model.problem import restore_source_name
from accord.apps.problems.model.scores import ScoresQuery
from accord.apps.problems.model.target import Target
from accord.apps.problems.scoring.services import (
    count_outdated,
    list_scores_above_maximum,
    save_adjustment,
)
from accord.apps.problems.submissions.services import list_visible_submissions
from accord.core.grading.case_pack import PackReader
from accord.core.grading.cases import count_cases, spec_index_of
from accord.core.lifecycle.status import result_of, summary_of
from accord.core.model.errors import AccordError, Corrupt, NotFound
from accord.core.model.ids import UserName
from accord.core.model.result import CaseResult, Content, Verdict
from accord.core.model.task import Task
from accord.gateway.api.cases import case_results
from accord.gateway.api.responses import read_content, task_out
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.fairness import run_in_thread
from accord.gateway.web.widgets import diff
from accord.gateway.web.widgets.highlight import highlight_lines
from accord.gateway.web.widgets.source_files import HighlightedFile

_MAX_LISTED_SUBMISSIONS = 25
_FAILED_TESTS_PAGE_SIZE = 50
_MAX_PREVIEW_BYTES = 2 << 10
"""The limit for each input and output of a failed test."""
_MAX_SOURCE_FILES = 20
_MAX_SOURCE_FILE_BYTES = 128 << 10
_MAX_ZIP_BYTES = 1 << 20
_BOUNDED_COMPRESSIONS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)
"""The compression methods that are safe to preview.

With any other, zipfile may decompress an unbounded amount of data in order to read a few bytes.
"""

blueprint = Blueprint("review", __name__, url_prefix="/courses/<course>/assignments/<name>/review")


class FailedTest(msgspec.Struct, frozen=True, kw_only=True):
    """A test case that a submission did not pass in full."""

    name: str
    is_visible: bool
    result: CaseResult
    texts: dict[str, str]
    """The beginnings of its inputs and outputs, by their heading."""
    difference: diff.DiffRow | None
    """The expected and the actual value at the first difference, if the check reported both."""


@blueprint.get("")
def show(course: str, name: str) -> str:
    """Show the student in the query, or else the first one."""
    return _render(get_graded_assignment(f"{course}/{name}"))


@blueprint.post("")
def save(course: str, name: str) -> Response | tuple[str, int]:
    """Store the student's manual points and comment. Then show the next student, if that was asked for."""
    target = get_graded_assignment(f"{course}/{name}")
    user = request.args.get("user", "")
    try:
        save_adjustment(target.reference, user, _read_grade())
    except AccordError as error:
        return _render(target, error.message), STATUS_BY_CODE.get(error.code, 500)
    url = url_for(
        ".show",
        course=course,
        name=name,
        user=request.form.get("next") or user,
        section=request.args.get("section"),
        saved=user,
    )
    return redirect(url, 303)


@blueprint.post("/void")
def void(course: str, name: str) -> Response | tuple[str, int]:
    """Void the submission in the query, or let it count again. Typed points and comments are stored too."""
    target = get_graded_assignment(f"{course}/{name}")
    user = UserName(request.args.get("user", ""))
    task = request.args.get("task", "")
    voided: set[str] = {*problem_client().all_adjustments(target.key).of(user).voided}
    voided = voided | {task} if "void" in request.form else voided - {task}

    try:
        grade = _read_grade()
        save_adjustment(target.reference, user, grade | {"voided": tuple(voided)})
    except AccordError as error:
        return _render(target, error.message), STATUS_BY_CODE.get(error.code, 500)

    url = url_for(
        ".show",
        course=course,
        name=name,
        user=user,
        section=request.args.get("section"),
        cursor=request.args.get("cursor"),
        saved=user if grade else None,
    )
    return redirect(url, 303)


def _read_grade() -> dict[str, Any]:
    return read_changes(points=read_number, comment=read_text)


def _render(target: Target, error: str = "") -> str:
    section = request.args.get("section") or None
    members = list_members(get_graded_course(target.course))
    students = [m for m in members if m.role == "student" and section in (None, m.section)]
    users = [student.user for student in students]

    user = UserName(request.args.get("user") or next(iter(users), ""))
    if user not in users:
        raise NotFound(
            f"The course {target.course} has no such student. Choose one from its scores."
        )
    position = users.index(user)

    scores = problem_client().scores(ScoresQuery(problems=(target.key,), user=user)).items
    score = scores[0] if scores else None
    task_id = request.args.get("task") or (score.task if score else None)
    saved = request.args.get("saved")
    cursor = request.args.get("cursor")

    return render_template(
        "review.html",
        target=target,
        section=section,
        student=students[position],
        users=users,
        position=position,
        own=score,
        adjustments=problem_client().all_adjustments(target.key),
        saved=saved if saved in users else None,
        outdated=count_outdated([target]),
        above_maximum=list_scores_above_maximum(target),
        submissions=list_visible_submissions(target, user, _MAX_LISTED_SUBMISSIONS, cursor),
        cursor=cursor,
        error=error,
        **(_describe_submission(target, user, task_id) if task_id else {}),
    )


def _describe_submission(target: Target, user: UserName, task_id: str) -> dict[str, Any]:
    """Return the template's variables for one submission. Raises NotFound if it is not this student's."""
    view = get_task(task_id)
    task = view.task
    if task.user != user or summary_of(task).submitted_to != target.key:
        raise NotFound(f"{user} has no such submission to {target.reference}.")

    result = result_of(task)
    ran, passed = count_cases(result) if result else (0, 0)
    failures = _list_failures(task)
    start = max(0, request.args.get("start", 0, type=int))
    end = start + _FAILED_TESTS_PAGE_SIZE
    sources, omitted = _highlight_sources(task)

    return {
        "task": task_out(view, current_services().judicator),
        "sources": sources,
        "omitted": omitted,
        "passed": passed,
        "ran": ran,
        "total": task.spec.case_pack.case_count if task.spec.case_pack else ran,
        "failed_tests": list(_describe_failures(task, failures[start:end])),
        "next_start": end if end < len(failures) else None,
    }


# -- failed tests ----------------------------------------------------------------------------


def _list_failures(task: Task) -> list[tuple[int, CaseResult]]:
    """Return the test cases that lost points or failed, each with its index in the problem."""
    if (result := result_of(task)) is None:
        return []
    try:
        cases = case_results(result)
    except (NotFound, Corrupt):  # the full list has expired, but the task keeps the first failures
        cases = result.cases
    return [
        (spec_index_of(cases, position), case)
        for position, case in enumerate(cases)
        if case.verdict is not Verdict.OK or case.share < 1
    ]


def _describe_failures(task: Task, failures: list[tuple[int, CaseResult]]) -> Iterator[FailedTest]:
    reference = task.spec.case_pack
    problem = task.spec.problem
    result = result_of(task)
    if not (failures and reference and problem and result and result.execute):
        return

    try:
        pack = open_case_pack(reference)
    except NotFound:  # the problem was deleted, and stored again under its name
        pack = None

    for index, outcome in failures:
        name, texts = _describe_case(pack, index) if pack else ("", {})
        # Both ranges are empty for a hidden test case, because the executor discards its output.
        texts["Output"] = _read_output(result.execute.stdout, *outcome.stdout)
        texts["Errors"] = _read_output(result.execute.stderr, *outcome.stderr)

        feedback = outcome.feedback
        difference = None
        if feedback and feedback.expected is not None and feedback.actual is not None:
            difference = diff.make_row(1, feedback.expected, feedback.actual, differs=True)

        yield FailedTest(
            name=name or f"Test case {index + 1}",
            is_visible=index < problem.access.samples,
            result=outcome,
            texts={heading: text for heading, text in texts.items() if text},
            difference=difference,
        )


def _describe_case(pack: PackReader, index: int) -> tuple[str, dict[str, str]]:
    """Return a test case's name, and the beginnings of its inputs and expected output by their heading."""
    case = pack.tests.cases[index]
    contents = {"Input": case.stdin, "Test": case.test, "Expected output": case.expected}
    texts = {
        "Arguments": shlex.join(case.args),
        "Input files": "\n".join(case.files),
        "Expected exit code": str(case.exit_code or ""),
    }
    for heading, content in contents.items():
        if content:
            data = pack.read_range(content, 0, _MAX_PREVIEW_BYTES)
            texts[heading] = _decode_preview(data, content.size)
    return case.name, texts


def _read_output(stream: Content, start: int, end: int) -> str:
    if end <= start:
        return ""
    size = min(end - start, _MAX_PREVIEW_BYTES)
    try:
        return _decode_preview(
            read_content(current_services().judicator, stream, start, size), end - start
        )
    except (NotFound, Corrupt):
        return "(This output has expired or is damaged.)"


def _decode_preview(data: bytes, full_size: int) -> str:
    text = data.decode("utf-8", "replace")
    if len(data) < full_size:
        text += f"\n… and {full_size - len(data):,} more bytes"
    return text


# -- the source ------------------------------------------------------------------------------


def _highlight_sources(task: Task) -> tuple[list[HighlightedFile], list[str]]:
    """Return the submission's text files, and the names of the files that cannot be shown."""
    shown = []
    omitted = []
    for name, text in _read_sources(task).items():
        if text is None or "\0" in text:
            omitted.append(name)
        elif text:
            shown.append(
                HighlightedFile(
                    name=name, lines=highlight_lines(name, text), error_lines=frozenset()
                )
            )
    return shown, omitted


def _read_sources(task: Task) -> dict[str, str | None]:
    """Return the beginning of each file by its name, or None for a file that was not read."""
    if (source := restore_source_name(task.spec)) is None:
        return {}
    read = partial(read_content, current_services().judicator)
    texts: dict[str, str | None] = dict.fromkeys(source.files)
    try:
        for name, content in list(source.files.items())[:_MAX_SOURCE_FILES]:
            texts[name] = _decode_preview(read(content, 0, _MAX_SOURCE_FILE_BYTES), content.size)
        if source.zip and source.zip.size > _MAX_ZIP_BYTES:
            texts["the zip archive, which is too large"] = None
        elif source.zip:
            texts |= run_in_thread(partial(_read_zip, read(source.zip, 0, _MAX_ZIP_BYTES)))
    except (NotFound, Corrupt):
        texts["files that have expired or are damaged"] = None
    return texts


def _read_zip(data: bytes) -> dict[str, str | None]:
    """Read the first files of an untrusted archive, in bounded time and memory."""
    try:
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            entries = [entry for entry in archive.infolist() if not entry.filename.endswith("/")]
            texts: dict[str, str | None] = {entry.filename: None for entry in entries}
            for entry in entries[:_MAX_SOURCE_FILES]:
                if entry.compress_type in _BOUNDED_COMPRESSIONS:
                    with archive.open(entry) as file:
                        texts[entry.filename] = _decode_preview(
                            file.read(_MAX_SOURCE_FILE_BYTES), entry.file_size
                        )
            return texts
    except (zipfile.BadZipFile, zlib.error, EOFError, OverflowError, RuntimeError, ValueError):
        return {"the zip archive, which cannot be read": None}
