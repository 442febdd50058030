"""The API of Judge0, version 1.14.0. The token of a submission is the id of its task."""

from __future__ import annotations

import base64
import binascii
import shlex
from collections.abc import Mapping
from typing import Any

from flask import Blueprint, Response, request

from accord.apps.compat.common import (
    check_caller,
    ended,
    submitted,
    whole,
    why_no_result,
    within_caps,
)
from accord.core.lifecycle.status import Status, result_of, status_of
from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS
from accord.core.model.limits import EXECUTE_DEFAULTS
from accord.core.model.result import Verdict
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.api.responses import iso, json_answer
from accord.gateway.api.tasks import purge_one, read, read_to_change
from accord.gateway.http.auth import caller, gateway
from accord.ports.judicator import TaskView

_LANGUAGES = {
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
"""The ids of each language: the newest first, then those of earlier versions that programs still use."""
_NAMES = {id_: name for name, ids in _LANGUAGES.items() for id_ in ids}
_FILES = 89
"""The id that stands for a zip with scripts that compile and run it."""
_ZIP = {
    "compile": {"command": "for f in compile compile.sh; do [ ! -e $f ] || exec bash ./$f; done"},
    "execute": {"command": "[ -e run ] && exec bash ./run; exec bash ./run.sh"},
}
_STATUSES = [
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
_SIGNALS = {11: 7, 25: 8, 8: 9, 6: 10}
_VERDICTS = {
    Verdict.OK: 3,
    Verdict.WRONG_ANSWER: 4,
    Verdict.FORMAT_ERROR: 4,
    Verdict.TIME_LIMIT: 5,
    Verdict.COMPILE_ERROR: 6,
    Verdict.OUTPUT_LIMIT: 8,
    Verdict.MEMORY_LIMIT: 12,
    Verdict.DISK_LIMIT: 12,
}
_FIELDS = "stdout,time,memory,stderr,token,compile_output,message,status"
_CODED = ("stdout", "stderr", "compile_output", "message")
_LONGEST = 120.0
"""Seconds for which a request with wait=true is held."""
_BATCH = 20
_LONGEST_LINE = 16 << 10
_KIB = 1024

door = Blueprint("judge0", __name__)
door.before_request(check_caller)


@door.get("/about")
def about() -> Response:
    """Return the version, which fixes the ids of languages."""
    found = {"version": "1.14.0", "homepage": "", "source_code": "", "maintainer": "Accord"}
    return json_answer(found)


@door.get("/statuses")
def statuses() -> Response:
    """List the statuses of submissions."""
    return json_answer([_status(number) for number in range(1, len(_STATUSES) + 1)])


@door.get("/languages", strict_slashes=False)
@door.get("/languages/all")
def languages() -> Response:
    """List the languages that some executor has."""
    there = {name for one in gateway().judicator.executors() for name in one.info.languages}
    found = [
        {"id": id_, "name": PRESETS[name].title} for id_, name in _NAMES.items() if name in there
    ]
    return json_answer([*found, {"id": _FILES, "name": "Multi-file program"}])


@door.get("/languages/<int:id_>")
def language(id_: int) -> Response:
    """Return one language."""
    if id_ not in _NAMES:
        return json_answer({"error": "There is no such language."}, 404)
    return json_answer({"id": id_, "name": PRESETS[_NAMES[id_]].title, "is_archived": False})


@door.get("/config_info")
def config_info() -> Response:
    """Return the limits. All fields of Judge0 are there, since its client wants them."""
    caps, usual = gateway().settings.caps, EXECUTE_DEFAULTS
    off = (
        "enable_per_process_and_thread_memory_limit enable_per_process_and_thread_time_limit enable_network "
        "allow_enable_per_process_and_thread_memory_limit allow_enable_per_process_and_thread_time_limit "
        "enable_callbacks maintenance_mode redirect_stderr_to_stdout use_docs_as_homepage"
    )
    on = (
        "enable_additional_files enable_batched_submissions enable_command_line_arguments "
        "enable_compiler_options enable_submission_delete enable_wait_result"
    )
    none = "callbacks_max_tries callbacks_timeout cpu_extra_time max_cpu_extra_time submission_cache_duration"
    return json_answer(
        {
            **dict.fromkeys(off.split(), False),
            **dict.fromkeys(on.split(), True),
            **dict.fromkeys(none.split(), 0),
            "allow_enable_network": gateway().settings.policy.network_allowed,
            "allowed_languages_for_compile_options": [],
            "cpu_time_limit": usual.cpu,
            "max_cpu_time_limit": caps.cpu,
            "wall_time_limit": usual.wall,
            "max_wall_time_limit": caps.wall,
            "memory_limit": usual.memory // _KIB,
            "max_memory_limit": caps.memory // _KIB,
            "stack_limit": usual.memory // _KIB,
            "max_stack_limit": caps.memory // _KIB,
            "max_processes_and_or_threads": usual.processes,
            "max_max_processes_and_or_threads": caps.processes,
            "max_file_size": usual.file // _KIB,
            "max_max_file_size": caps.file // _KIB,
            "max_extract_size": gateway().settings.sandbox.archive_bytes // _KIB,
            "number_of_runs": 1,
            "max_number_of_runs": 1,
            "max_queue_size": 1_000_000,
            "max_submission_batch_size": _BATCH,
        }
    )


# -- submissions -----------------------------------------------------------------------------


@door.post("/submissions", strict_slashes=False)
def submit() -> Response:
    """Run a program; with wait=true, answer at its end."""
    task = _submitted(request.get_json(force=True))
    if request.args.get("wait") != "true":
        return json_answer({"token": task.id}, 201)
    task = ended(task, _LONGEST)
    return json_answer(_shown(TaskView(task=task, status=status_of(task))), 201)


@door.post("/submissions/batch")
def submit_batch() -> Response:
    """Run several programs."""
    given = _object(request.get_json(force=True)).get("submissions")
    if not isinstance(given, list) or not 1 <= len(given) <= _BATCH:
        return json_answer({"error": f"A batch has 1 to {_BATCH} submissions."}, 400)
    return json_answer([{"token": _submitted(one).id} for one in given], 201)


@door.get("/submissions/batch")
def get_batch() -> Response:
    """Return several submissions, in the order of their tokens."""
    tokens = [token for token in request.args.get("tokens", "").split(",") if token]
    return json_answer({"submissions": [_shown(read(token)) for token in tokens[:_BATCH]]})


@door.get("/submissions/<token>")
def get(token: str) -> Response:
    """Return a submission."""
    return json_answer(_shown(read(token)))


@door.delete("/submissions/<token>")
def delete(token: str) -> Response:
    """Delete a submission that is done. Cancel one that is not."""
    view = read_to_change(token)
    shown = _shown(view)
    if view.status.done:
        purge_one(view.task)
    else:
        gateway().judicator.cancel(view.task.id)
    return json_answer(shown)


def _object(given: object) -> dict[str, Any]:
    if not isinstance(given, dict):
        raise Invalid("A submission is a JSON object.")
    return {name: value for name, value in given.items() if value is not None}


def _submitted(given: object) -> Task:
    caller().need(Role.SUBMITTER)
    found = _object(given)
    for name in ("callback_url", "redirect_stderr_to_stdout"):
        if found.get(name):
            raise Invalid(f"{name} does not work here. Leave it out.", field=name)
    if found.get("number_of_runs", 1) != 1:
        raise Invalid("number_of_runs must be 1.", field="number_of_runs")
    try:
        id_ = int(found.get("language_id", 0))
    except (TypeError, ValueError) as error:
        raise Invalid("language_id must be a number.", field="language_id") from error
    if id_ not in _NAMES and id_ != _FILES:
        raise Invalid(f"language with id {id_} doesn't exist", field="language_id")
    return submitted("judge0", {**_program(found, id_), **_limited(found)}, once=False)


def _program(found: Mapping[str, Any], id_: int) -> dict[str, Any]:
    """Return the program, its input, and what it must print."""
    files = found.get("additional_files")
    archive = (
        {"zip": {"base64": "".join(files.split())}} if isinstance(files, str) and files else {}
    )
    document: dict[str, Any] = {"stdin": _given(found, "stdin")}
    if "expected_output" in found:
        document["expected"] = {"type": "lines", "text": _given(found, "expected_output")}
    if id_ == _FILES:
        return {**document, **_ZIP, "source": archive}
    chosen = PRESETS[_NAMES[id_]]
    options = _words(found, "compiler_options")
    return {
        **document,
        "language": chosen.name,
        "source": {**archive, "files": {chosen.file: _given(found, "source_code")}},
        "args": _words(found, "command_line_arguments"),
        **({"compile": {"args": options}} if options and chosen.compile else {}),
    }


def _words(found: Mapping[str, Any], name: str) -> list[str]:
    """Return the words of a line as a shell does. The library's time is quadratic."""
    line = str(found.get(name, ""))
    if len(line) > _LONGEST_LINE:
        raise Invalid(f"{name} can have at most {_LONGEST_LINE} characters.", field=name)
    try:
        return shlex.split(line)
    except ValueError as error:
        raise Invalid(f"{name} cannot be read: {error}.", field=name) from error


def _given(found: Mapping[str, Any], name: str) -> Any:
    """Return a text as a task has it; the query says whether it is in base64."""
    value = found.get(name, "")
    if request.args.get("base64_encoded", "false") != "true" or not isinstance(value, str):
        return value
    try:
        return {"base64": base64.b64encode(base64.b64decode(value)).decode()}
    except binascii.Error as error:
        raise Invalid(f"{name} is not base64.", field=name) from error


def _limited(found: Mapping[str, Any]) -> dict[str, Any]:
    names = {"cpu_time_limit": "cpu", "wall_time_limit": "wall"}
    sizes = {"memory_limit": "memory", "max_file_size": "file"}
    try:
        limits = {ours: float(found[name]) for name, ours in names.items() if name in found}
        limits |= {ours: int(found[name]) * _KIB for name, ours in sizes.items() if name in found}
        if "max_processes_and_or_threads" in found:
            limits["processes"] = int(found["max_processes_and_or_threads"])
    except (TypeError, ValueError, OverflowError) as error:
        raise Invalid("Each limit must be a number.") from error
    limited = within_caps(**limits)
    network = {"network": True} if found.get("enable_network") else {}
    return {"limits": limited, **network} if limited else network


# -- what is answered ------------------------------------------------------------------------


def _status(number: int) -> dict[str, Any]:
    return {"id": number, "description": _STATUSES[number - 1]}


def _shown(view: TaskView) -> dict[str, Any]:
    """Return a submission with the fields that the query names, its texts in base64 where it says so."""
    whole_ = _submission(view)
    coded = request.args.get("base64_encoded") == "true"
    for name in _CODED:
        printed = base64.b64encode(whole_[name]) if coded else whole_[name]
        whole_[name] = printed.decode("utf-8", "replace") or None
    fields = request.args.get("fields") or _FIELDS
    if fields == "*":
        return whole_
    return {name: whole_[name] for name in fields.split(",") if name in whole_}


def _submission(view: TaskView) -> dict[str, Any]:
    task = view.task
    result = result_of(task)
    step = (result.execute or result.compile) if result else None
    ran = result.execute if result else None
    compiled = result.compile if result else None
    said = whole(compiled.stdout) + whole(compiled.stderr) if compiled else b""
    return {
        "token": task.id,
        "language_id": _LANGUAGES.get(task.spec.language or "", (_FILES,))[0],
        "status": _status(_number(view)),
        "stdout": whole(ran.stdout) if ran else b"",
        "stderr": whole(ran.stderr) if ran else b"",
        "compile_output": said,
        "message": _message(task, view.status).encode(),
        "exit_code": step.exit_code if step else None,
        "exit_signal": step.signal if step else None,
        "time": f"{step.cpu_time:.3f}" if step else None,
        "wall_time": f"{step.wall_time:.3f}" if step else None,
        "memory": step.peak_memory // _KIB if step else None,
        "created_at": iso(task.add_time),
        "finished_at": iso(task.done_time),
    }


def _number(view: TaskView) -> int:
    result = result_of(view.task)
    if result is None:
        return 13 if view.status.done else 1 if view.status is Status.PENDING else 2
    if result.verdict in _VERDICTS:
        return _VERDICTS[result.verdict]
    step = result.execute
    killed = step.signal if step else None
    return 11 if killed is None else _SIGNALS.get(killed, 12)


def _message(task: Task, status: Status) -> str:
    result = result_of(task)
    if result is None:
        return why_no_result(task) if status.done else ""
    if result.finding:
        return result.finding.message
    return "" if result.verdict is Verdict.OK else result.verdict.replace("_", " ")
