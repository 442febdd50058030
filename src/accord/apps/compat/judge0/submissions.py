"""Validates a Judge0 submission, and submits it as a task.

The rules are those of ``app/models/submission.rb`` in Judge0's repository.
"""

from __future__ import annotations

import base64
import binascii
import io
import shlex
import zipfile
from typing import Any

from flask import request
from pydantic import BaseModel, Field, ValidationError
from pydantic_core import ErrorDetails

from accord.apps.compat.common import build_limits, find_image, submit_compat_task
from accord.apps.compat.judge0.compiler_paths import adapt_scripts
from accord.apps.compat.judge0.languages import (
    MULTI_FILE_ID,
    find_language,
    get_language,
)
from accord.apps.compat.judge0.outcomes import CALLBACK_ASSIMILATOR, KIB
from accord.core.model.errors import Invalid
from accord.core.model.languages import HELPER_DIR, strip_top_directory
from accord.core.model.task import Task
from accord.gateway.api.intake.contents import check_zip
from accord.gateway.http.auth import current_services
from accord.gateway.http.fairness import run_in_thread

API_NAME = "judge0"
MAX_RUNS = 20
DEFAULT_CPU_SECONDS = 5.0
DEFAULT_WALL_SECONDS = 10.0
MAX_EXTRA_SECONDS = 5.0
MAX_STACK_KIB = 128_000
PER_PROCESS_FLAGS = (
    "enable_per_process_and_thread_time_limit",
    "enable_per_process_and_thread_memory_limit",
)
"""These are accepted without effect, because sites set them only to run Judge0 without cgroups."""
LABELLED_FIELDS = (
    *PER_PROCESS_FLAGS,
    "language_id",
    "number_of_runs",
    "cpu_extra_time",
    "stack_limit",
    "redirect_stderr_to_stdout",
)
"""The submission fields that have no counterpart in a task, and so are stored in the task's labels."""
_SHELL_CHARACTERS = str.maketrans("", "", "$&;<>|`")
"""The characters that Judge0 removes from arguments and options."""
_LIMIT_BY_FIELD = {
    "cpu_time_limit": ("cpu", 1),
    "wall_time_limit": ("wall", 1),
    "memory_limit": ("memory", KIB),
    "max_file_size": ("file", KIB),
    "max_processes_and_or_threads": ("processes", 1),
}
"""For each of Judge0's limit fields: the task's limit, and the factor that converts to its unit."""
_MESSAGE_BY_ERROR_TYPE = {
    "missing": "can't be blank",
    "float_parsing": "is not a number",
    "int_parsing": "is not a number",
    "string_too_long": "is too long (maximum is 512 characters)",
}


class SubmissionInvalid(Exception):
    """A submission is rejected. ``errors`` has the messages for each field."""

    def __init__(self, errors: dict[str, list[str]]) -> None:
        super().__init__(errors)
        self.errors = errors


class Judge0Submission(BaseModel, coerce_numbers_to_str=True):
    """A request to run a program. Times are in seconds, sizes in KiB."""

    language_id: int
    source_code: str = ""
    additional_files: str = ""
    stdin: str = ""
    expected_output: str | None = None
    compiler_options: str = Field(default="", max_length=512)
    command_line_arguments: str = Field(default="", max_length=512)
    number_of_runs: int = Field(default=1, gt=0, le=MAX_RUNS)
    cpu_time_limit: float = Field(default=DEFAULT_CPU_SECONDS, ge=0)
    cpu_extra_time: float = Field(default=0, ge=0, le=MAX_EXTRA_SECONDS)
    wall_time_limit: float | None = Field(default=None, ge=1)
    memory_limit: int | None = Field(default=None, ge=2048)
    stack_limit: int | None = Field(default=None, ge=0, le=MAX_STACK_KIB)
    max_processes_and_or_threads: int | None = Field(default=None, gt=0)
    max_file_size: int | None = Field(default=None, ge=0)
    enable_per_process_and_thread_time_limit: bool = False
    enable_per_process_and_thread_memory_limit: bool = False
    redirect_stderr_to_stdout: bool = False
    enable_network: bool = False
    callback_url: str = ""


def submit(body: object) -> Task:
    """Submit a task. Raises SubmissionInvalid."""
    fields = body if isinstance(body, dict) else {}
    try:
        submission = Judge0Submission.model_validate(
            {name: value for name, value in fields.items() if value not in (None, "")}
        )
    except ValidationError as error:
        problems = error.errors(include_input=False)
        raise SubmissionInvalid({str(e["loc"][0]): [_describe(e)] for e in problems}) from error
    if fields.get("expected_output") == "":
        submission.expected_output = ""
    if errors := {name: [message] for name, message in _find_errors(submission).items()}:
        raise SubmissionInvalid(errors)
    try:
        return submit_compat_task(API_NAME, _task_document(submission))
    except Invalid as error:
        field = str(error.fields.get("field") or "base").replace("source.zip", "additional_files")
        if field in ("on_finish", "assimilate.options"):
            field = "callback_url"
        raise SubmissionInvalid({field: [error.message]}) from error


def _describe(error: ErrorDetails) -> str:
    return _MESSAGE_BY_ERROR_TYPE.get(error["type"], error["msg"].replace("Input should", "must"))


def _find_errors(submission: Judge0Submission) -> dict[str, str]:
    settings = current_services().settings
    errors = {}

    language = find_language(submission.language_id)
    if language is None:
        errors["language_id"] = f"language with id {submission.language_id} doesn't exist"
    elif submission.compiler_options.strip() and not (
        language.runner.compile and language.runner.file
    ):
        errors["compiler_options"] = (
            "setting compiler options is only allowed for compiled languages"
        )

    is_project = submission.language_id == MULTI_FILE_ID
    if is_project == bool(submission.source_code.strip()):
        errors["source_code"] = "must be blank" if is_project else "can't be blank"
    if is_project and not submission.additional_files:
        errors["additional_files"] = "can't be blank"

    for field, (limit, unit) in _LIMIT_BY_FIELD.items():
        highest = getattr(settings.caps, limit) // unit
        if field in submission.model_fields_set and getattr(submission, field) > highest:
            errors[field] = f"must be less than or equal to {highest}"
    if submission.enable_network and not settings.policy.network_allowed:
        errors["enable_network"] = "enabling network is not allowed"
    return errors


def _task_document(submission: Judge0Submission) -> dict[str, Any]:
    runner = get_language(submission.language_id).runner
    requested = {
        limit: value * unit
        for field, (limit, unit) in _LIMIT_BY_FIELD.items()
        if (value := getattr(submission, field)) is not None
    }
    limits = build_limits(**{"wall": max(DEFAULT_WALL_SECONDS, requested["cpu"]), **requested})
    if submission.max_file_size == 0:
        limits["file"] = 0

    if submission.stack_limit or submission.redirect_stderr_to_stdout:
        # Errors of ulimit are ignored. It fails only if the stack limit is above the memory limit,
        # which then bounds the stack instead.
        stack = f"ulimit -s {submission.stack_limit} 2>&-; " if submission.stack_limit else ""
        redirect = " 2>&1" if submission.redirect_stderr_to_stdout else ""
        runner = runner.wrap(f'{stack}exec "$@"{redirect}', limits)

    files = {runner.file: _read_content(submission, "source_code")} if runner.file else {}
    document = runner.task_fields(files, limits, {})
    if submission.additional_files:
        document["source"]["zip"] = {"base64": _prepare_archive(submission.additional_files)}
    # An image may well be Judge0's own, which has those paths.
    if submission.language_id == MULTI_FILE_ID and not find_image(API_NAME):
        archive = io.BytesIO(_decode(submission.additional_files, "additional_files"))
        scripts = run_in_thread(lambda: adapt_scripts(archive))
        document["language"] = scripts.language
        document["source"]["files"] = {
            path: {"base64": base64.b64encode(script).decode()}
            for path, script in scripts.files.items()
        }

    if runner.compile:
        document["compile"]["args"] = _split_arguments(submission, "compiler_options")
    if submission.expected_output is not None:
        document["expected"] = {
            "type": "lines",
            "text": _read_content(submission, "expected_output"),
        }
    if submission.number_of_runs > 1:
        document |= {"cases": [{}] * submission.number_of_runs, "stop_at_failure": True}
    if url := submission.callback_url:
        document["assimilate"] = {"handler": CALLBACK_ASSIMILATOR, "options": {"url": url}}

    labels = submission.model_dump(include=set(LABELLED_FIELDS), exclude_none=True)
    return {
        **document,
        "stdin": _read_content(submission, "stdin"),
        "args": _split_arguments(submission, "command_line_arguments"),
        "network": submission.enable_network,
        "labels": {f"judge0.{name}": str(value).lower() for name, value in labels.items()},
    }


def _prepare_archive(encoded: str) -> str:
    """Return the archive in base64, with a second entry if all its files are in one directory.

    Accord would mistake such a directory for the wrapper of a project, and unpack only its contents.
    """
    stream = io.BytesIO(_decode(encoded, "additional_files"))
    caps = current_services().settings.sandbox

    def prepare() -> str:
        if strip_top_directory(check_zip(stream, caps, "additional_files")):
            with zipfile.ZipFile(stream, "a") as archive:
                archive.writestr(zipfile.ZipInfo(f"{HELPER_DIR}/root"), "")
        return base64.b64encode(stream.getvalue()).decode()

    return run_in_thread(prepare)


def _split_arguments(submission: Judge0Submission, field: str) -> list[str]:
    try:
        return shlex.split(getattr(submission, field).translate(_SHELL_CHARACTERS))
    except ValueError as error:
        raise Invalid(f"cannot be read: {error}", field=field) from error


def _read_content(submission: Judge0Submission, field: str) -> Any:
    """Return a field as task content. The base64_encoded query parameter gives its encoding."""
    value = getattr(submission, field)
    if request.args.get("base64_encoded") != "true":
        return value
    return {"base64": base64.b64encode(_decode(value, field)).decode()}


def _decode(value: str, field: str) -> bytes:
    try:
        return base64.b64decode(f"{value}==".encode())  # like Ruby, accept it without padding
    except binascii.Error as error:
        raise Invalid("is not base64", field=field) from error
