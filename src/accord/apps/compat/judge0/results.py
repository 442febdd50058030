"""Renders a task as a Judge0 submission, with the fields and the encoding that were requested."""

from __future__ import annotations

import json
import re
import shlex
from typing import Any

from accord.apps.compat.common import explain_missing_result, installed_versions, read_output
from accord.apps.compat.judge0.languages import (
    MULTI_FILE_ID,
    find_language,
    get_language,
    language_name,
)
from accord.apps.compat.judge0.outcomes import (
    CALLBACK_ASSIMILATOR,
    DEFAULT_FIELDS,
    KIB,
    describe_outcome,
    select_fields,
    status_object,
    to_spans,
)
from accord.apps.compat.judge0.submissions import (
    API_NAME,
    LABELLED_FIELDS,
    PER_PROCESS_FLAGS,
    Judge0Submission,
)
from accord.core.lifecycle.status import result_of
from accord.core.model.task import Task
from accord.gateway.api.documents import format_timestamp
from accord.gateway.http.middleware import report_isolation
from accord.ports.judicator import TaskView

_OTHER_FIELDS = "status_id language exit_code exit_signal wall_time created_at finished_at"
ALL_FIELDS = (*Judge0Submission.model_fields, *DEFAULT_FIELDS, *_OTHER_FIELDS.split())
UNLISTED_FIELDS = ("updated_at", "queued_at", "started_at", "queue_host", "execution_host")
"""The fields that are returned only if they are requested by name, because the official client
fails on them.
"""
_LABEL_VALUE_PATTERN = re.compile(r"true|false|-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?")


def render_submission(
    view: TaskView, fields: tuple[str, ...], *, in_base64: bool
) -> dict[str, Any]:
    """Return the given fields. Raises UnicodeDecodeError for binary data without base64."""
    task = view.task
    report_isolation(result_of(task))
    values = _request_fields(task) | describe_outcome(task, lambda: explain_missing_result(task))
    if view.unschedulable:  # clients poll until the status is final
        values |= {"status_id": 13, "status": status_object(13), "message": view.unschedulable}
    if "language" in fields:
        name = language_name(get_language(values["language_id"]), installed_versions(API_NAME))
        values["language"] = {"id": values["language_id"], "name": name}
    return select_fields(values, fields, read_output, in_base64=in_base64)


def _request_fields(task: Task) -> dict[str, Any]:
    spec = task.spec
    limits = task.spec.execute.limits
    labelled = {name: _parse_label(task.labels.get(f"judge0.{name}")) for name in LABELLED_FIELDS}
    if find_language(labelled["language_id"]) is None:  # a task of another API
        labelled["language_id"] = MULTI_FILE_ID

    assimilation = spec.assimilate
    has_callback = assimilation.handler == CALLBACK_ASSIMILATOR
    file = get_language(labelled["language_id"]).runner.file
    return {
        **labelled,
        "source_code": to_spans(spec.source.files.get(file) if spec.source else None),
        "additional_files": to_spans(spec.source.zip if spec.source else None),
        "stdin": to_spans(spec.execute.stdin),
        "expected_output": to_spans(spec.expected.text if spec.expected else None),
        "compiler_options": shlex.join(spec.compile.args if spec.compile else ()) or None,
        "command_line_arguments": shlex.join(spec.execute.args) or None,
        "cpu_time_limit": str(limits.cpu),
        "cpu_extra_time": str(labelled["cpu_extra_time"] or 0.0),
        "wall_time_limit": str(limits.wall),
        "memory_limit": limits.memory // KIB,
        "max_file_size": limits.file // KIB,
        "max_processes_and_or_threads": limits.processes,
        **{name: bool(labelled[name]) for name in PER_PROCESS_FLAGS},
        "callback_url": assimilation.options.get("url") if has_callback else None,
        "created_at": format_timestamp(task.add_time),
        "queued_at": format_timestamp(task.add_time),
        "updated_at": format_timestamp(task.done_time or task.add_time),
        "finished_at": format_timestamp(task.done_time),
        "enable_network": spec.network,
    }


def _parse_label(text: str | None) -> Any:
    """Return a number or boolean, or None for anything else."""
    return json.loads(text) if text and _LABEL_VALUE_PATTERN.fullmatch(text) else None
