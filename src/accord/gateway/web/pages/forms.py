"""Reading forms, and the form by which a done task is submitted again: as it was, or with changes."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flask import Blueprint, Request, redirect, render_template, request, url_for
from werkzeug.datastructures import MultiDict
from werkzeug.wrappers import Response

from accord.core.model.errors import AccordError, Invalid
from accord.core.model.languages import by_files, by_suffix
from accord.core.model.limits import MIB
from accord.core.model.result import Content
from accord.core.model.spec import type_of
from accord.core.model.task import Task
from accord.gateway.api.intake.uploads import FilePart, part_of
from accord.gateway.api.responses import read_content
from accord.gateway.api.tasks import read_to_change, retried
from accord.gateway.http.auth import gateway
from accord.gateway.http.errors import STATUS_BY_CODE


def text_area(text: str) -> str:
    """Return the text of a text area, where browsers end lines with CR LF."""
    return text.replace("\r\n", "\n")


@functools.cache
def samples() -> Mapping[str, str]:
    """Return a program in each language, by its name. All multiply the two numbers of their input."""
    folder = Path(__file__).parents[1] / "samples"
    return {file.stem: file.read_text(encoding="utf-8") for file in folder.glob("*.txt")}


def program_of(request: Request) -> dict[str, Any]:
    """Return the language and the source that a form has. Files count instead of the text, and are taken as
    what they are.
    """
    language = request.form.get("language")
    files = [file for file in request.files.getlist("files") if file.filename]
    if not files:
        text = text_area(request.form.get("source", ""))
        return {
            name: value for name, value in {"language": language, "source": text}.items() if value
        }
    names = [(file.filename or "").rpartition("/")[2] for file in files]
    known = by_files(names) if len(files) > 1 else by_suffix(names[0])
    source = part_of(files[0], "source")
    if len(files) > 1:
        source = {"files": {n: FilePart(f.stream) for n, f in zip(names, files, strict=True)}}
    return {"source": source} | ({"language": known or language} if language else {})


def arguments_of(form: MultiDict[str, str]) -> list[str]:
    """Return the arguments, one from each line."""
    return [line for line in text_area(form.get("args", "")).split("\n") if line]


def limits_of(form: MultiDict[str, str]) -> dict[str, float]:
    """Return the limits that the form names: times in seconds, memory in MiB. Raises Invalid."""
    found = {name: number(form[name], name) for name in ("wall", "cpu") if form.get(name)}
    if form.get("memory"):
        found["memory"] = int(number(form["memory"], "memory") * MIB)
    return found


def whole_number(text: str, field: str) -> int:
    """Return a whole number from 0 on. Raises Invalid."""
    value = number(text, field)
    if not value.is_integer():
        raise Invalid(f"{field} must be a whole number.", field=field)
    return int(value)


def number(text: str, field: str) -> float:
    """Return a number from 0 on. Raises Invalid."""
    try:
        value = float(text)
    except ValueError as error:
        raise Invalid(f"{field} must be a number.", field=field) from error
    if not 0 <= value < 1e12:  # a NaN fails this too
        raise Invalid(f"{field} must be a positive number.", field=field)
    return value


LARGEST = 256 << 10
"""Bytes of a text that can be changed in a form."""

blueprint = Blueprint("retry", __name__)


@blueprint.get("/tasks/<task_id>/retry")
def form(task_id: str) -> str:
    """Show the form, filled in with what the task had."""
    task = read_to_change(task_id).task
    return _page(task, _had(task), None)


@blueprint.post("/tasks/<task_id>/retry")
def submit(task_id: str) -> Response | tuple[str, int]:
    """Make a new task and show it, or show the form with what is wrong in it. Without the form's fields
    the new task has the same content.
    """
    view = read_to_change(task_id)
    if not request.form:
        return _to_page(retried(view, None))
    had = _had(view.task)
    try:
        fresh = retried(view, _edit(view.task, had, request.form))
    except AccordError as error:
        status = STATUS_BY_CODE.get(error.code, 500)
        return _page(view.task, had | request.form.to_dict(), error.message), status
    return _to_page(fresh)


def _to_page(task: Task) -> Response:
    return redirect(url_for("web.task", task_id=task.id), 303)


def _page(task: Task, values: dict[str, str], error: str | None) -> str:
    return render_template("retry.html", task=task, values=values, error=error)


def _had(task: Task) -> dict[str, str]:
    """Return the fields of the form. One that is not text, or too much of it, is none of them."""
    step = task.spec.execute
    files = task.spec.source.files if task.spec.source else {}
    texts = {
        "source": _text(next(iter(files.values()))) if len(files) == 1 else None,
        "stdin": _text(step.stdin) if step.stdin else "",
        "args": None if any("\n" in arg or not arg for arg in step.args) else "\n".join(step.args),
    }
    if (wanted := task.spec.expected) and wanted.text and type_of(wanted) != "program":
        texts["expected"] = _text(wanted.text)
    found = {name: text for name, text in texts.items() if text is not None}
    limits = {"wall": step.limits.wall, "cpu": step.limits.cpu, "memory": step.limits.memory / MIB}
    return found | {name: f"{value:g}" for name, value in limits.items()}


def _text(content: Content) -> str | None:
    if content.size > LARGEST:
        return None
    try:
        text = read_content(gateway().judicator, content, 0, LARGEST).decode("utf-8")
    except UnicodeDecodeError:
        return None
    return None if "\r" in text or "\0" in text else text  # which a form would not give back


def _edit(task: Task, had: dict[str, str], given: MultiDict[str, str]) -> dict[str, Any] | None:
    """Return the changes that the form makes to a task, or None. Raises Invalid."""
    new = {name for name in had if name in given and text_area(given[name]) != had[name]}
    found: dict[str, Any] = {name: text_area(given[name]) for name in new & {"source", "stdin"}}
    if "args" in new:
        found["args"] = arguments_of(given)
    if limits := limits_of(MultiDict((name, given[name]) for name in new)):
        found["limits"] = limits
    if "expected" in new and task.spec.expected:
        wanted = task.spec.expected  # compared as the former was
        fields = {name: getattr(wanted, name) for name in wanted.__struct_fields__}
        found["expected"] = {
            **fields,
            "type": type_of(wanted),
            "text": text_area(given["expected"]),
        }
    return found or None
