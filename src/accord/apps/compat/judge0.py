"""The Judge0-compatible API (version 1.14.0). A submission's token is its task ID."""

from __future__ import annotations

import base64
import binascii
import shlex
from collections.abc import Mapping
from typing import Any

from flask import Blueprint, Response, request

from accord.apps.compat.common import (
    clamp_to_caps,
    explain_missing_result,
    read_output,
    require_authentication,
    submit_compat_task,
    wait_for_result,
)
from accord.core.lifecycle.status import Status, result_of, status_of
from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.result import Verdict
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.core.scheduling.executor import own_executors
from accord.gateway.api.responses import format_timestamp, plain_json_response
from accord.gateway.api.tasks import get_task, get_task_for_update
from accord.gateway.http.auth import current_caller, current_services
from accord.ports.judicator import TaskView

_LANGUAGE_IDS = {
    "bash": (46,),
    "c": (103, 50, 48, 49, 75, 110),
    "cpp": (105, 52, 53, 54, 76),
    "csharp": (51,),
    "go": (107, 60, 95, 106),
    "java": (62, 91),
    "javascript": (102, 63, 93, 97),
    "kotlin": (111, 78),
    "lua": (64,),
    "perl": (85,),
    "php": (98, 68),
    "python": (113, 71, 92, 100, 109),
    "r": (99, 80),
    "ruby": (72,),
    "rust": (108, 73),
    "sql": (82,),
    "typescript": (101, 74, 94),
}
"""Judge0's IDs for each language: the newest version first, then older ones that clients still use."""
_LANGUAGE_BY_ID = {id_: name for name, ids in _LANGUAGE_IDS.items() for id_ in ids}
_MULTI_FILE_ID = 89
"""The language ID for a zip archive with its own compile and run scripts."""
_MULTI_FILE_STEPS = {
    "compile": {"command": "for f in compile compile.sh; do [ ! -e $f ] || exec bash ./$f; done"},
    "execute": {"command": "[ -e run ] && exec bash ./run; exec bash ./run.sh"},
}
_STATUS_DESCRIPTIONS = [
    "In Queue",
    "Processing",
    "Accepted",
    "Wrong Answer",
    "Time Limit Exceeded",
    "Compilation Error",
    "Runtime Error (SIGSEGV)",
    "Runtime Error (SIGXFSZ)",
    "Runtime Error (SIGFPE)",
    "Runtime Error (SIGABRT)",
    "Runtime Error (NZEC)",
    "Runtime Error (Other)",
    "Internal Error",
    "Exec Format Error",
]
_STATUS_ID_BY_SIGNAL = {11: 7, 25: 8, 8: 9, 6: 10}
_STATUS_ID_BY_VERDICT = {
    Verdict.OK: 3,
    Verdict.WRONG_ANSWER: 4,
    Verdict.FORMAT_ERROR: 4,
    Verdict.TIME_LIMIT: 5,
    Verdict.COMPILE_ERROR: 6,
    Verdict.OUTPUT_LIMIT: 8,
    Verdict.MEMORY_LIMIT: 12,
    Verdict.DISK_LIMIT: 12,
}
_DEFAULT_FIELDS = "stdout,time,memory,stderr,token,compile_output,message,status"
_BASE64_FIELDS = ("stdout", "stderr", "compile_output", "message")
_WAIT_TIMEOUT_SECONDS = 120.0
"""Applies to requests with wait=true."""
_MAX_BATCH_SIZE = 20
_MAX_ARGUMENT_CHARS = 16 << 10
_KIB = 1024

blueprint = Blueprint("judge0", __name__)
blueprint.before_request(require_authentication)


@blueprint.get("/about")
def about() -> Response:
    """Return the Judge0 version, from which clients derive language IDs."""
    info = {"version": "1.14.0", "homepage": "", "source_code": "", "maintainer": "Accord"}
    return plain_json_response(info)


@blueprint.get("/statuses")
def statuses() -> Response:
    """List the statuses of submissions."""
    return plain_json_response(
        [_status_object(number) for number in range(1, len(_STATUS_DESCRIPTIONS) + 1)]
    )


@blueprint.get("/languages", strict_slashes=False)
@blueprint.get("/languages/all")
def languages() -> Response:
    """List the languages that some executor has."""
    available = {
        name
        for executor in own_executors(current_services().judicator.executors())
        for name in executor.info.languages
    }
    entries = [
        {"id": language_id, "name": PRESETS[name].title}
        for language_id, name in _LANGUAGE_BY_ID.items()
        if name in available
    ]
    return plain_json_response([*entries, {"id": _MULTI_FILE_ID, "name": "Multi-file program"}])


@blueprint.get("/languages/<int:id_>")
def language(id_: int) -> Response:
    """Return one language."""
    if id_ not in _LANGUAGE_BY_ID:
        return plain_json_response({"error": "There is no such language."}, 404)
    return plain_json_response(
        {"id": id_, "name": PRESETS[_LANGUAGE_BY_ID[id_]].title, "is_archived": False}
    )


@blueprint.get("/config_info")
def config_info() -> Response:
    """Return the limits. Judge0's client requires every field to be present."""
    caps, defaults = current_services().settings.caps, DEFAULT_EXECUTE_LIMITS
    disabled = (
        "enable_per_process_and_thread_memory_limit enable_per_process_and_thread_time_limit enable_network "
        "allow_enable_per_process_and_thread_memory_limit allow_enable_per_process_and_thread_time_limit "
        "enable_callbacks maintenance_mode redirect_stderr_to_stdout use_docs_as_homepage"
    )
    enabled = (
        "enable_additional_files enable_batched_submissions enable_command_line_arguments "
        "enable_compiler_options enable_submission_delete enable_wait_result"
    )
    zeroed = (
        "callbacks_max_tries callbacks_timeout cpu_extra_time max_cpu_extra_time "
        "submission_cache_duration"
    )
    return plain_json_response(
        {
            **dict.fromkeys(disabled.split(), False),
            **dict.fromkeys(enabled.split(), True),
            **dict.fromkeys(zeroed.split(), 0),
            "allow_enable_network": current_services().settings.policy.network_allowed,
            "allowed_languages_for_compile_options": [],
            "cpu_time_limit": defaults.cpu,
            "max_cpu_time_limit": caps.cpu,
            "wall_time_limit": defaults.wall,
            "max_wall_time_limit": caps.wall,
            "memory_limit": defaults.memory // _KIB,
            "max_memory_limit": caps.memory // _KIB,
            "stack_limit": defaults.memory // _KIB,
            "max_stack_limit": caps.memory // _KIB,
            "max_processes_and_or_threads": defaults.processes,
            "max_max_processes_and_or_threads": caps.processes,
            "max_file_size": defaults.file // _KIB,
            "max_max_file_size": caps.file // _KIB,
            "max_extract_size": current_services().settings.sandbox.max_archive_bytes // _KIB,
            "number_of_runs": 1,
            "max_number_of_runs": 1,
            "max_queue_size": 1_000_000,
            "max_submission_batch_size": _MAX_BATCH_SIZE,
        }
    )


# -- submissions -----------------------------------------------------------------------------


@blueprint.post("/submissions", strict_slashes=False)
def submit() -> Response:
    """Submit a program. With wait=true, respond when it has finished."""
    task = _create_task(request.get_json(force=True))
    if request.args.get("wait") != "true":
        return plain_json_response({"token": task.id}, 201)
    task = wait_for_result(task, _WAIT_TIMEOUT_SECONDS)
    return plain_json_response(_render_submission(TaskView(task=task, status=status_of(task))), 201)


@blueprint.post("/submissions/batch")
def submit_batch() -> Response:
    """Run several programs."""
    submissions = _require_object(request.get_json(force=True)).get("submissions")
    if not isinstance(submissions, list) or not 1 <= len(submissions) <= _MAX_BATCH_SIZE:
        return plain_json_response(
            {"error": f"A batch has 1 to {_MAX_BATCH_SIZE} submissions."}, 400
        )
    return plain_json_response(
        [{"token": _create_task(submission).id} for submission in submissions], 201
    )


@blueprint.get("/submissions/batch")
def get_batch() -> Response:
    """Return several submissions, in the order of their tokens."""
    tokens = [token for token in request.args.get("tokens", "").split(",") if token]
    return plain_json_response(
        {"submissions": [_render_submission(get_task(token)) for token in tokens[:_MAX_BATCH_SIZE]]}
    )


@blueprint.get("/submissions/<token>")
def get(token: str) -> Response:
    """Return a submission."""
    return plain_json_response(_render_submission(get_task(token)))


@blueprint.delete("/submissions/<token>")
def delete(token: str) -> Response:
    """Delete a finished submission, or cancel an unfinished one."""
    view = get_task_for_update(token)
    body = _render_submission(view)
    if view.status.done:
        current_services().judicator.purge(view.task.id, current_caller().user)
    else:
        current_services().judicator.cancel(view.task.id, current_caller().user)
    return plain_json_response(body)


def _require_object(body: object) -> dict[str, Any]:
    if not isinstance(body, dict):
        raise Invalid("A submission is a JSON object.")
    return {name: value for name, value in body.items() if value is not None}


def _create_task(body: object) -> Task:
    current_caller().require_role(Role.SUBMITTER)
    submission = _require_object(body)
    for name in ("callback_url", "redirect_stderr_to_stdout"):
        if submission.get(name):
            raise Invalid(f"{name} does not work here. Leave it out.", field=name)
    if submission.get("number_of_runs", 1) != 1:
        raise Invalid("number_of_runs must be 1.", field="number_of_runs")
    try:
        language_id = int(submission.get("language_id", 0))
    except (TypeError, ValueError) as error:
        raise Invalid("language_id must be a number.", field="language_id") from error
    if language_id not in _LANGUAGE_BY_ID and language_id != _MULTI_FILE_ID:
        raise Invalid(f"language with id {language_id} doesn't exist", field="language_id")
    return submit_compat_task(
        "judge0",
        {**_program_fields(submission, language_id), **_limit_fields(submission)},
        deduplicate=False,
    )


def _program_fields(submission: Mapping[str, Any], language_id: int) -> dict[str, Any]:
    """Return the task fields for the program, its input and its expected output."""
    files = submission.get("additional_files")
    archive = (
        {"zip": {"base64": "".join(files.split())}} if isinstance(files, str) and files else {}
    )
    document: dict[str, Any] = {"stdin": _content_field(submission, "stdin")}
    if "expected_output" in submission:
        document["expected"] = {
            "type": "lines",
            "text": _content_field(submission, "expected_output"),
        }
    if language_id == _MULTI_FILE_ID:
        return {**document, **_MULTI_FILE_STEPS, "source": archive}
    language_preset = PRESETS[_LANGUAGE_BY_ID[language_id]]
    options = _split_arguments(submission, "compiler_options")
    return {
        **document,
        "language": language_preset.name,
        "source": {
            **archive,
            "files": {language_preset.file: _content_field(submission, "source_code")},
        },
        "args": _split_arguments(submission, "command_line_arguments"),
        **({"compile": {"args": options}} if options and language_preset.compile else {}),
    }


def _split_arguments(submission: Mapping[str, Any], name: str) -> list[str]:
    """Split a field as a shell would. The length is limited because ``shlex`` takes quadratic time."""
    line = str(submission.get(name, ""))
    if len(line) > _MAX_ARGUMENT_CHARS:
        raise Invalid(f"{name} can have at most {_MAX_ARGUMENT_CHARS} characters.", field=name)
    try:
        return shlex.split(line)
    except ValueError as error:
        raise Invalid(f"{name} cannot be read: {error}.", field=name) from error


def _content_field(submission: Mapping[str, Any], name: str) -> Any:
    """Return a field as task content. The base64_encoded query parameter gives its encoding."""
    value = submission.get(name, "")
    if request.args.get("base64_encoded", "false") != "true" or not isinstance(value, str):
        return value
    try:
        return {"base64": base64.b64encode(base64.b64decode(value)).decode()}
    except binascii.Error as error:
        raise Invalid(f"{name} is not base64.", field=name) from error


def _limit_fields(submission: Mapping[str, Any]) -> dict[str, Any]:
    time_fields = {"cpu_time_limit": "cpu", "wall_time_limit": "wall"}
    size_fields = {"memory_limit": "memory", "max_file_size": "file"}
    try:
        limits = {
            limit: float(submission[name])
            for name, limit in time_fields.items()
            if name in submission
        }
        limits |= {
            limit: int(submission[name]) * _KIB
            for name, limit in size_fields.items()
            if name in submission
        }
        if "max_processes_and_or_threads" in submission:
            limits["processes"] = int(submission["max_processes_and_or_threads"])
    except (TypeError, ValueError, OverflowError) as error:
        raise Invalid("Each limit must be a number.") from error
    if cpu_seconds := limits.get("cpu"):  # Judge0's wall limit has a default of its own
        limits.setdefault("wall", max(cpu_seconds, DEFAULT_EXECUTE_LIMITS.wall))
    clamped = clamp_to_caps(**limits)
    network = {"network": True} if submission.get("enable_network") else {}
    return {"limits": clamped, **network} if clamped else network


# -- responses -------------------------------------------------------------------------------


def _status_object(status_id: int) -> dict[str, Any]:
    return {"id": status_id, "description": _STATUS_DESCRIPTIONS[status_id - 1]}


def _render_submission(view: TaskView) -> dict[str, Any]:
    """Return a submission with the fields and the encoding that the query requests."""
    submission = _all_fields(view)
    use_base64 = request.args.get("base64_encoded") == "true"
    for name in _BASE64_FIELDS:
        data = base64.b64encode(submission[name]) if use_base64 else submission[name]
        submission[name] = data.decode("utf-8", "replace") or None
    fields = request.args.get("fields") or _DEFAULT_FIELDS
    if fields == "*":
        return submission
    return {name: submission[name] for name in fields.split(",") if name in submission}


def _all_fields(view: TaskView) -> dict[str, Any]:
    task = view.task
    result = result_of(task)
    step = (result.execute or result.compile) if result else None
    executed = result.execute if result else None
    compiled = result.compile if result else None
    compile_output = (
        read_output(compiled.stdout) + read_output(compiled.stderr) if compiled else b""
    )
    return {
        "token": task.id,
        "language_id": _LANGUAGE_IDS.get(task.spec.language or "", (_MULTI_FILE_ID,))[0],
        "status": _status_object(_status_id(view)),
        "stdout": read_output(executed.stdout) if executed else b"",
        "stderr": read_output(executed.stderr) if executed else b"",
        "compile_output": compile_output,
        "message": _message(task, view.status).encode(),
        "exit_code": step.exit_code if step else None,
        "exit_signal": step.signal if step else None,
        "time": f"{step.cpu_time:.3f}" if step else None,
        "wall_time": f"{step.wall_time:.3f}" if step else None,
        "memory": step.peak_memory // _KIB if step else None,
        "created_at": format_timestamp(task.add_time),
        "finished_at": format_timestamp(task.done_time),
    }


def _status_id(view: TaskView) -> int:
    result = result_of(view.task)
    if result is None:
        return 13 if view.status.done else 1 if view.status is Status.PENDING else 2
    if result.verdict in _STATUS_ID_BY_VERDICT:
        return _STATUS_ID_BY_VERDICT[result.verdict]
    step = result.execute
    signal_number = step.signal if step else None
    return 11 if signal_number is None else _STATUS_ID_BY_SIGNAL.get(signal_number, 12)


def _message(task: Task, status: Status) -> str:
    result = result_of(task)
    if result is None:
        return explain_missing_result(task) if status.done else ""
    if result.feedback:
        return result.feedback.message
    return "" if result.verdict is Verdict.OK else result.verdict.replace("_", " ")
