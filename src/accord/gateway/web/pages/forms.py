"""Reads and fills the fields that the forms for programs share."""

from __future__ import annotations

from typing import Any

from flask import Request
from werkzeug.datastructures import MultiDict

from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, language_from_files, language_from_suffix
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import Content
from accord.core.model.task import NewTask, Task
from accord.core.model.units import parse_duration, parse_size
from accord.gateway.api.intake.contents import FilePart
from accord.gateway.api.intake.uploads import file_to_field_value, read_upload_path
from accord.gateway.api.languages import find_language
from accord.gateway.api.responses import read_content
from accord.gateway.http.auth import current_services

MAX_EDITABLE_BYTES = 256 << 10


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
    """Return the form's limits in seconds and bytes. Memory without a unit is in MiB. Raises Invalid."""
    limits: dict[str, float] = {}
    for name in ("wall", "cpu", "memory"):
        if text := form.get(name, "").strip():
            try:
                is_size = name == "memory"
                limits[name] = int(parse_size(text, "M") * MIB) if is_size else parse_duration(text)
            except ValueError as error:
                raise Invalid(f"{name}: {error}", field=name) from error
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


def read_editable_text(content: Content | None) -> str | None:
    """Return a content for a text field, or None if it is binary or too large. No content is empty."""
    if content is None:
        return ""
    if content.size > MAX_EDITABLE_BYTES:
        return None
    try:
        text = read_content(current_services().judicator, content, 0, MAX_EDITABLE_BYTES).decode()
    except UnicodeDecodeError:
        return None
    return None if "\r" in text or "\0" in text else text  # a form would alter these


def format_limits(limits: Limits) -> dict[str, str]:
    """Return the limits that forms have, in seconds and MiB."""
    values = {"wall": limits.wall, "cpu": limits.cpu, "memory": limits.memory / MIB}
    return {name: f"{value:.12g}" for name, value in values.items()}


def describe_program(task: Task | NewTask) -> dict[str, str]:
    """Return a task's source, input, arguments and limits for a form, without those that it cannot hold."""
    step = task.spec.execute
    files = task.spec.source.files if task.spec.source else {}
    texts = {
        "source": read_editable_text(next(iter(files.values()))) if len(files) == 1 else None,
        "stdin": read_editable_text(step.stdin),
        "args": None if any("\n" in arg or not arg for arg in step.args) else "\n".join(step.args),
    }
    # A default is only a placeholder, because it may change with the other limits.
    limits = {
        name: value if task.explicit is None or f"limits.{name}" in task.explicit.paths else ""
        for name, value in format_limits(step.limits).items()
    }
    return {name: text for name, text in texts.items() if text is not None} | limits
