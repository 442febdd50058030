"""Turn a student's files into a task that gives the autograder the layout and metadata of Gradescope."""

from __future__ import annotations

import hashlib
import io
import math
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
from msgspec.structs import replace

from accord.apps.problems.client import problem_client
from accord.apps.problems.gradescope.report import read_output_file
from accord.apps.problems.model.problem import ProblemVersion
from accord.apps.problems.model.roster import Roster
from accord.apps.problems.model.target import Target
from accord.core.grading.autograder import COMMAND, LOG_FILE, RESULTS_FILE, normalize_json
from accord.core.lifecycle.status import OPEN_STATUSES, result_of
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import TaskId, UserName
from accord.core.model.task import NewTask
from accord.core.model.user import name_hidden_account
from accord.gateway.api.intake.contents import is_content
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.http.auth import current_caller, current_services

_NO_DEADLINE = 4_102_444_800.0
"""The year 2100. Gradescope's assignments always have a due date, so autograders expect one."""


def build_task(parser: TaskParser, document: dict[str, Any]) -> NewTask:
    """Return the task for a submission, still without its problem. Raises Invalid."""
    source = document.get("source")
    if not isinstance(source, dict) or is_content(source) or not any(source.values()):
        raise Invalid(
            "This problem's autograder looks for files by name. Submit named files, or a zip archive.",
            field="source",
        )
    if document.get("language"):
        raise Invalid(
            "This problem's autograder decides how your files are run. Omit the language.",
            field="language",
        )
    return parser.parse(
        {**document, "execute": {"command": COMMAND}, "outputs": [RESULTS_FILE, LOG_FILE]}
    )


def attach_metadata(task: NewTask, target: Target, version: ProblemVersion) -> NewTask:
    """Return the task with its ``submission_metadata.json``.

    The file quotes the hidden tests of the previous submission. It counts toward the student's quota, but
    they cannot download it.
    """
    now = current_services().clock.now()
    adjustment = target.adjustment
    if task.user != current_caller().user:
        adjustment = problem_client().all_adjustments(target.key).of(task.user)

    deadline = target.deadline(adjustment)
    has_late_days = deadline.cutoff > deadline.due
    dates = {
        "release_date": _format_time(target.rules.opens or version.created, target),
        "due_date": _format_time(deadline.due, target),
        "late_due_date": _format_time(deadline.cutoff, target) if has_late_days else None,
    }

    metadata = {
        "id": _derive_id(current_services().ids.random_string()),
        "created_at": _format_time(now, target),
        "assignment": {
            **dates,
            "id": _derive_id(target.key),
            "course_id": _derive_id(target.course),
            "title": target.title,
            "total_points": str(float(target.points)),
            "group_size": None,
            "group_submission": False,
            "outline": [_describe_question(target)],
        },
        "submission_method": "upload",
        "users": [{**_describe_user(target, task.user), "assignment": dates}],
        "previous_submissions": _list_previous_submissions(target, task.user),
    }

    blobs = new_pending_blobs(name_hidden_account(task.user))
    content = blobs.enqueue(io.BytesIO(msgspec.json.encode(metadata)))
    blobs.send_contents([content])
    problem = task.spec.problem and replace(task.spec.problem, autograder_metadata=content)
    return replace(task, spec=replace(task.spec, problem=problem))


def _describe_question(target: Target) -> dict[str, Any]:
    """Return the autograder's entry in ``outline``, from which autograders read their full score."""
    return {
        "id": _derive_id(f"{target.key} autograder"),
        "type": "ProgrammingQuestion",
        "title": "Autograder",
        "parent_id": None,
        "index": 1,
        "weight": str(float(target.entry.points)),
    }


def _derive_id(name: str) -> int:
    """Return a stable number that fits a 32-bit integer, as Gradescope's IDs do."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()) % (1 << 31)


def _format_time(seconds: float, target: Target) -> str:
    finite = _NO_DEADLINE if math.isinf(seconds) else seconds
    return datetime.fromtimestamp(finite, ZoneInfo(target.timezone)).isoformat(
        timespec="microseconds"
    )


def _describe_user(target: Target, user: UserName) -> dict[str, Any]:
    roster = problem_client().roster(target.course) if target.course else Roster()
    cells = zip(roster.columns, roster.rows.get(user, ()), strict=False)
    addresses = (cell for column, cell in cells if "mail" in column.lower() and cell)
    return {
        "id": _derive_id(user),
        "email": next(addresses, user),
        "sid": user,
        "sections": [],
        "name": roster.profile_of(user).name or user,
    }


def _list_previous_submissions(target: Target, user: UserName) -> list[dict[str, Any]]:
    """Return the user's submissions, oldest first. Only the latest one with a score has its results."""
    listed = problem_client().list_user_submissions(target.key, user).items
    submissions = [submission for submission in listed if not submission.is_void]
    latest = next((s for s in reversed(submissions) if s.judging.points is not None), None)
    return [
        {
            "submission_time": _format_time(submission.submitted, target),
            "score": submission.judging.points or 0.0,
            "autograder_error": submission.judging.points is None
            and submission.judging.status not in OPEN_STATUSES,
            "results": _read_raw_results(submission.judging.task) if submission is latest else {},
        }
        for submission in submissions
    ]


def _read_raw_results(task_id: TaskId) -> msgspec.Raw:
    """Return a graded submission's results, which its executor has found to be valid JSON."""
    try:
        result = result_of(current_services().judicator.get(task_id, 0.0).task)
        data = read_output_file(result, RESULTS_FILE) if result else b""
    except NotFound:  # the submission was purged, or its files are lost
        data = b""
    return msgspec.Raw(normalize_json(data or b"{}"))
