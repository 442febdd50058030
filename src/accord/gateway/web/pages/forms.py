"""Form parsing helpers, and the form for retrying a finished task with optional edits."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Request, redirect, render_template, request, url_for
from werkzeug.datastructures import MultiDict
from werkzeug.wrappers import Response

from accord.core.model.errors import AccordError, Invalid
from accord.core.model.languages import PRESETS, language_from_files, language_from_suffix
from accord.core.model.limits import MIB
from accord.core.model.result import Content
from accord.core.model.spec import type_tag
from accord.core.model.task import Task
from accord.gateway.api.intake.contents import FilePart
from accord.gateway.api.intake.uploads import file_to_field_value, read_upload_path
from accord.gateway.api.languages import find_language
from accord.gateway.api.responses import read_content
from accord.gateway.api.tasks import get_task_for_update, retry_task
from accord.gateway.http.auth import current_services
from accord.gateway.http.errors import STATUS_BY_CODE


def normalize_newlines(text: str) -> str:
    """Convert the CRLF line endings that browsers submit to LF."""
    return text.replace("\r\n", "\n")


def parse_program(request: Request) -> dict[str, Any]:
    """Return the form's language and source.

    Uploaded files take precedence over the editor's text, and their names over the selected language.
    Raises Invalid.
    """
    language = request.form.get("language")
    has_own_command = any(request.form.get(step, "").strip() for step in ("compile", "execute"))
    files = [file for file in request.files.getlist("files") if file.filename]
    source: object
    if not files:
        source = normalize_newlines(request.form.get("source", ""))
        if source and has_own_command and (path := request.form.get("file_name", "").strip()):
            source = {"files": {path: source}}
        return {
            name: value for name, value in {"language": language, "source": source}.items() if value
        }

    names = [(file.filename or "").rpartition("/")[2] for file in files]
    detected_language = (
        language_from_files(names) if len(files) > 1 else language_from_suffix(names[0])
    )
    if language and detected_language:
        # Variants such as PyPy, and languages that an administrator has added, share suffixes with others.
        selected = find_language(language)[0]
        has_its_suffix = len(names) == 1 and names[0].endswith(selected.suffixes)
        is_related = PRESETS[detected_language].file.endswith(selected.suffixes)
        if has_its_suffix or is_related or selected.file in names:
            detected_language = language

    source = file_to_field_value(files[0], "source")
    if len(files) > 1:
        paths = list(map(read_upload_path, files)) if has_own_command else names
        if len(set(paths)) < len(paths):
            raise Invalid(
                "Two files have the same name. Open a zip archive instead.", field="source"
            )
        source = {"files": {p: FilePart(f.stream) for p, f in zip(paths, files, strict=True)}}
    return {"source": source} | ({"language": detected_language or language} if language else {})


def parse_arguments(form: MultiDict[str, str]) -> list[str]:
    """Return the program's arguments, one per line."""
    return [line for line in normalize_newlines(form.get("args", "")).split("\n") if line]


def parse_limits(form: MultiDict[str, str]) -> dict[str, float]:
    """Return the form's limits in seconds and bytes. The form has memory in MiB. Raises Invalid."""
    limits = {name: parse_number(form[name], name) for name in ("wall", "cpu") if form.get(name)}
    if form.get("memory"):
        limits["memory"] = int(parse_number(form["memory"], "memory") * MIB)
    return limits


def parse_integer(text: str, field: str) -> int:
    """Parse a non-negative integer. Raises Invalid."""
    value = parse_number(text, field)
    if not value.is_integer():
        raise Invalid(f"{field} must be an integer.", field=field)
    return int(value)


def parse_number(text: str, field: str) -> float:
    """Parse a non-negative number. Raises Invalid."""
    try:
        value = float(text)
    except ValueError as error:
        raise Invalid(f"{field} must be a number.", field=field) from error
    if not 0 <= value < 1e12:  # a NaN fails this too
        raise Invalid(f"{field} must be a positive number.", field=field)
    return value


MAX_EDITABLE_BYTES = 256 << 10

blueprint = Blueprint("retry", __name__)


@blueprint.get("/tasks/<task_id>/retry")
def form(task_id: str) -> str:
    """Show the retry form, prefilled from the task."""
    task = get_task_for_update(task_id).task
    return _render_form(task, _form_values(task), None)


@blueprint.post("/tasks/<task_id>/retry")
def submit(task_id: str) -> Response | tuple[str, int]:
    """Create the retry and redirect to it, or show the form with the error. An empty form retries
    unchanged.
    """
    view = get_task_for_update(task_id)
    if not request.form:
        return _redirect_to_task(retry_task(view, None))
    original = _form_values(view.task)
    try:
        new_task = retry_task(view, _parse_edits(view.task, original, request.form))
    except AccordError as error:
        status = STATUS_BY_CODE.get(error.code, 500)
        return _render_form(view.task, original | request.form.to_dict(), error.message), status
    return _redirect_to_task(new_task)


def _redirect_to_task(task: Task) -> Response:
    return redirect(url_for("web.task", task_id=task.id), 303)


def _render_form(task: Task, values: dict[str, str], error: str | None) -> str:
    limits = _format_limits(task)
    return render_template("retry.html", task=task, values=values, limits=limits, error=error)


def _format_limits(task: Task) -> dict[str, str]:
    limits = task.spec.execute.limits
    return {
        "wall": f"{limits.wall:g}",
        "cpu": f"{limits.cpu:g}",
        "memory": f"{limits.memory / MIB:g}",
    }


def _form_values(task: Task) -> dict[str, str]:
    """Return the form's initial values, omitting content that is binary or too large to edit."""
    step = task.spec.execute
    files = task.spec.source.files if task.spec.source else {}
    texts = {
        "source": _editable_text(next(iter(files.values()))) if len(files) == 1 else None,
        "stdin": _editable_text(step.stdin) if step.stdin else "",
        "args": None if any("\n" in arg or not arg for arg in step.args) else "\n".join(step.args),
    }
    if (expected := task.spec.expected) and expected.text and type_tag(expected) != "program":
        texts["expected"] = _editable_text(expected.text)
    editable = {name: text for name, text in texts.items() if text is not None}
    # A default is only a placeholder, because it may change with the other limits.
    return editable | {
        name: value if task.explicit is None or f"limits.{name}" in task.explicit.paths else ""
        for name, value in _format_limits(task).items()
    }


def _editable_text(content: Content) -> str | None:
    if content.size > MAX_EDITABLE_BYTES:
        return None
    try:
        text = read_content(current_services().judicator, content, 0, MAX_EDITABLE_BYTES).decode(
            "utf-8"
        )
    except UnicodeDecodeError:
        return None
    return None if "\r" in text or "\0" in text else text  # a form would alter these


def _parse_edits(
    task: Task, original: dict[str, str], submitted: MultiDict[str, str]
) -> dict[str, Any] | None:
    """Return the changes that the form makes to a task, or None. Raises Invalid."""
    changed = {
        name
        for name in original
        if name in submitted and normalize_newlines(submitted[name]) != original[name]
    }

    edits: dict[str, Any] = {
        name: normalize_newlines(submitted[name]) for name in changed & {"source", "stdin"}
    }
    if "args" in changed:
        edits["args"] = parse_arguments(submitted)
    if limits := parse_limits(MultiDict((name, submitted[name]) for name in changed)):
        edits["limits"] = limits

    if "expected" in changed and task.spec.expected:
        expected = task.spec.expected  # keep the original comparison settings
        fields = {name: getattr(expected, name) for name in expected.__struct_fields__}
        edits["expected"] = {
            **fields,
            "type": type_tag(expected),
            "text": normalize_newlines(submitted["expected"]),
        }
    return edits or None
