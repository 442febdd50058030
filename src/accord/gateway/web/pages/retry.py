"""Retries a finished task, unchanged or with the edits that are made in the Run page's form."""

from __future__ import annotations

from typing import Any

import msgspec
from flask import Blueprint, redirect, request, url_for
from werkzeug.datastructures import MultiDict
from werkzeug.wrappers import Response

from accord.core.grading.case_pack import PackReader
from accord.core.grading.cases import number_of_cases
from accord.core.grading.checks import Check
from accord.core.model.errors import AccordError
from accord.core.model.result import Content
from accord.core.model.spec import Case, CustomChecker, Spec, type_tag
from accord.core.model.task import Task
from accord.gateway.api.responses import load_case_pack, load_cases
from accord.gateway.api.tasks import get_task_for_update, retry_task
from accord.gateway.http.auth import current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.web.pages import forms, run

_MAX_EDITABLE_CASES = 200
_COMPARISON_FIELDS = {"compare", "max_error"}

blueprint = Blueprint("retry", __name__)


@blueprint.get("/tasks/<task_id>/retry")
def form(task_id: str) -> str:
    """Show the form, filled in from the task."""
    task = get_task_for_update(task_id).task
    return run.render_form(_describe_task(task), None, task)


@blueprint.post("/tasks/<task_id>/retry")
def submit(task_id: str) -> Response | tuple[str, int]:
    """Create the retry and redirect to it, or show the form with the error. A missing field is unchanged."""
    view = get_task_for_update(task_id)
    original = _describe_task(view.task)
    edited = MultiDict[str, str]()
    for name, values in original.lists():
        typed = map(forms.normalize_newlines, request.form.getlist(name))
        edited.setlist(name, list(typed) or values)

    try:
        new_task = retry_task(view, _list_edits(view.task, original, edited) or None)
    except AccordError as error:
        page = run.render_form(edited, error.message, view.task)
        return page, STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for("web.task", task_id=new_task.id), 303)


def _describe_task(task: Task) -> MultiDict[str, str]:
    """Return the values of the fields that can be edited."""
    spec = task.spec
    values = MultiDict(forms.describe_program(task))
    rows = _describe_cases(spec)
    if rows is None:
        if number_of_cases(spec):  # the input would have no effect
            values.pop("stdin", None)
        return values

    expected = spec.expected
    text = forms.read_editable_text(expected.text if expected else None)
    expects_nothing = expected and expected.text and not text
    if text is None or expects_nothing:
        return values

    options = Check(config=expected).options if expected else {}
    max_error = options.get("abs") if options.get("abs") == options.get("rel") else None
    values["expected"] = text
    values["compare"] = type_tag(expected) if expected else "lines"
    values["max_error"] = f"{max_error:g}" if max_error else ""
    if rows:
        values["stdin"] = ""  # the rows have it
    for row in rows or [run.CaseRow("", "", "")]:
        for name, value in row._asdict().items():
            values.add(f"case_{name}", value)
    return values


def _describe_cases(spec: Spec) -> list[run.CaseRow] | None:
    """Return the test cases, or None if the form cannot hold them or the program that checks them."""
    has_checker = spec.interactor or isinstance(spec.expected, CustomChecker)
    if has_checker or spec.problem or number_of_cases(spec) > _MAX_EDITABLE_CASES:
        return None

    judicator = current_services().judicator
    cases = load_cases(spec, judicator)
    sizes = (content.size for c in cases for content in (c.stdin, c.expected) if content)
    if sum(sizes) > forms.MAX_EDITABLE_BYTES:
        return None

    pack = load_case_pack(spec, judicator)
    rows = []
    for case in cases:
        stdin = _read_text(pack, case.stdin or spec.execute.stdin)
        expected = _read_text(pack, case.expected)
        plain = Case(name=case.name, stdin=case.stdin, expected=case.expected, points=case.points)
        expects_nothing = case.expected and not expected  # in the form, that would mean no check
        if stdin is None or expected is None or case != plain or expects_nothing:
            return None
        is_default = case.points == 1 and (stdin or expected)
        rows.append(
            run.CaseRow(stdin, expected, "" if is_default else f"{case.points:.12g}", case.name)
        )
    return rows


def _read_text(pack: PackReader | None, content: Content | None) -> str | None:
    if pack and content and content in pack:
        content = msgspec.structs.replace(content, inline=pack.read_range(content, 0, content.size))
    return forms.read_editable_text(content)


def _list_edits(
    task: Task, original: MultiDict[str, str], edited: MultiDict[str, str]
) -> dict[str, Any]:
    """Return the changes for a retry. Raises Invalid."""
    changed = {name for name in original if edited[name] != original[name]}
    edits: dict[str, Any] = {name: edited[name] for name in changed & {"source", "stdin"}}
    if "args" in changed:
        edits["args"] = forms.parse_arguments(edited)
    if limits := forms.parse_limits(MultiDict((name, edited[name]) for name in changed)):
        edits["limits"] = limits

    has_new_cases = run.list_case_rows(edited) != run.list_case_rows(original)
    if has_new_cases or changed & {"expected", *_COMPARISON_FIELDS}:
        checks = run.parse_checks(edited)
        if has_new_cases:
            edits["cases"] = checks.get("cases", [])
            if task.spec.execute.stdin or not edits["cases"]:  # the rows have had its text
                edits["stdin"] = "" if edits["cases"] else edited.get("stdin", "")

        comparison = checks.get("expected", {})
        if comparison and (expected := task.spec.expected):  # keep what the form does not show
            options = {} if changed & _COMPARISON_FIELDS else Check(config=expected).options
            comparison = {**comparison, **options, "file": expected.file}
        edits["expected"] = comparison

    if "source" in edits:  # as on the Run page, a new program shows its lines as they come
        edits["live"] = True
    return edits
