"""The Run page: a form for one program, whose result appears beside it."""

from __future__ import annotations

import shlex
from itertools import zip_longest
from typing import Any, NamedTuple

from flask import redirect, render_template, request, url_for
from werkzeug.datastructures import MultiDict
from werkzeug.exceptions import BadRequest
from werkzeug.wrappers import Response

from accord.core.model.errors import AccordError, Invalid
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.spec import Comparator, ExpectedOutput, shorthand_types
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.api.languages import current_installations, find_language
from accord.gateway.api.tasks import submit_task
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.parsing import parse_json
from accord.gateway.web.pages import forms
from accord.gateway.web.widgets.language_menu import list_language_options

_MAX_WORDS_CHARS = 4096
"""The maximum length of a field that is split into shell words. shlex takes quadratic time for a
long word.
"""
_COMPARISON_LABELS = {
    "default": "output and files",
    "exact": "exact output",
    "lines": "output by lines",
    "tokens": "output by words",
    "numbers": "numbers with tolerance",
    "lenient": "output by lines, ignoring case",
    "kattis": "as Kattis does",
    "json": "output as JSON",
}


def _comparison_choices(union: Any) -> list[tuple[str, str]]:
    return [(name, _COMPARISON_LABELS.get(name, name)) for name in shorthand_types(union)]


class CaseRow(NamedTuple):
    """A row of the table of test cases, as typed."""

    stdin: str
    expected: str
    points: str
    name: str = ""
    """The name of a retried task's test case. Its field is hidden."""


def show_form() -> str:
    """Show the form for a new task."""
    return render_form(MultiDict(), None)


def create_task() -> Response | tuple[str, int]:
    """Create a task and redirect to it, or show the form again with the error."""
    caller = current_caller()
    caller.require_role(Role.SUBMITTER)
    try:
        program = forms.parse_program(request)
        document = _parse_submission(request.form, program.get("language")) | program
        task = submit_task(caller, document, lax=True)
    except AccordError as error:
        return render_form(request.form, error.message), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for("web.task", task_id=task.id), 303)


def render_form(values: MultiDict[str, str], error: str | None, retried: Task | None = None) -> str:
    """Render the form. For a retry, it has only the fields that ``values`` has."""
    user = current_caller().user
    services = current_services()
    return render_template(
        "submit.html",
        languages=list_language_options(),
        environments=services.judicator.environments(user).all,
        values=values,
        case_rows=list_case_rows(values),
        error=error,
        retried=retried,
        limits=forms.format_limits(
            retried.spec.execute.limits if retried else DEFAULT_EXECUTE_LIMITS
        ),
        caps=services.settings.caps,
        samples={name: preset.sample for name, preset in current_installations().presets.items()},
        comparators=_comparison_choices(Comparator),
        output_comparisons=_comparison_choices(ExpectedOutput),
    )


def _parse_submission(form: MultiDict[str, str], language: str | None) -> dict[str, Any]:
    """Convert the form to a submission, omitting empty fields."""
    submission: dict[str, Any] = {
        name: form[name] for name in ("name", "umask", "environment") if form.get(name)
    }
    if form.get("live_input"):
        submission["live_input"] = True
    elif form.get("stdin"):
        submission["stdin"] = forms.normalize_newlines(form["stdin"])

    for step in ("compile", "execute"):
        if form.get(step, "").strip():
            submission[step] = {"command": forms.normalize_newlines(form[step])}
    if flags := _split_words(form, "flags", "Compiler flags"):
        if "compile" in submission:
            raise Invalid("Put the compiler flags into your compile command.", field="flags")
        if not language or not find_language(language)[0].compile:
            raise Invalid("This language has no compiler. Remove the flags.", field="flags")
        submission["compile"] = {"args": flags}

    submission |= {
        "args": forms.parse_arguments(form),
        "env": _parse_variables(form),
        "outputs": _split_words(form, "outputs", "Output files"),
        "limits": forms.parse_limits(form),
        "live": True,
    }
    return submission | _parse_redundancy(form) | parse_checks(form)


def _split_words(form: MultiDict[str, str], field: str, label: str) -> list[str]:
    """Split a field as a shell does. Raises Invalid."""
    if len(text := form.get(field, "")) > _MAX_WORDS_CHARS:
        raise Invalid(f"{label}: use at most {_MAX_WORDS_CHARS} characters.", field=field)
    try:
        return shlex.split(text)
    except ValueError as error:
        message = f"{label}: close the quotation mark, and do not end with a backslash."
        raise Invalid(message, field=field) from error


def _parse_variables(form: MultiDict[str, str]) -> dict[str, str]:
    """Parse lines of NAME=value. Raises Invalid."""
    variables = {}
    for line in filter(str.strip, forms.normalize_newlines(form.get("env", "")).split("\n")):
        name, equals, value = line.partition("=")
        if not equals:
            message = f"Environment variables: write {line[:40]!r} as NAME=value."
            raise Invalid(message, field="env")
        variables[name.strip()] = value
    return variables


def list_case_rows(form: MultiDict[str, str]) -> list[CaseRow]:
    """Return the rows of the test case table that are not blank."""
    columns = (form.getlist(f"case_{name}") for name in CaseRow._fields)
    rows = (
        CaseRow(*map(forms.normalize_newlines, row)) for row in zip_longest(*columns, fillvalue="")
    )
    return [row for row in rows if row.stdin or row.expected or row.points]


def _parse_case(row: CaseRow, number: int) -> dict[str, Any]:
    case: dict[str, Any] = {name: text for name, text in row._asdict().items() if text}
    if row.points:
        case["points"] = forms.parse_number(row.points, f"The points of test case {number}")
    return case


def parse_checks(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return the form's test cases and output checks."""
    checks: dict[str, Any] = {}
    rows = list_case_rows(form)
    if rows:
        checks["cases"] = [_parse_case(row, number) for number, row in enumerate(rows, 1)]
    if form.get("expected") or any(row.expected for row in rows):
        expected = checks["expected"] = _parse_comparison(form)
        if form.get("expected"):
            expected["text"] = forms.normalize_newlines(form["expected"])
    if form.get("schema", "").strip():
        try:
            checks["check"] = {"type": "json", "schema": parse_json(form["schema"].encode())}
        except BadRequest as error:
            raise Invalid(f"schema: {error.description}", field="schema") from error
    return checks


def _parse_comparison(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return how the output is compared with the expected one."""
    comparison: dict[str, Any] = {"type": form.get("compare") or "lines"}
    if not form.get("max_error"):
        return comparison
    if comparison["type"] != "numbers":
        raise Invalid(
            f"An allowed error needs the comparison '{_COMPARISON_LABELS['numbers']}'.",
            field="max_error",
        )
    max_error = forms.parse_number(form["max_error"], "The allowed error")
    return comparison | {"abs": max_error, "rel": max_error}


def _parse_redundancy(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return the form's settings for running several replicas and comparing their results."""
    if not form.get("quorum"):
        return {}
    policy: dict[str, Any] = {"min_quorum": forms.parse_integer(form["quorum"], "quorum")}
    if form.get("distinct"):
        policy["distinct"] = form["distinct"]
    if form.get("comparator"):
        policy["comparator"] = {"type": form["comparator"]}
    if form.get("comparator") == "numbers" and form.get("tolerance"):
        policy["comparator"]["rel"] = forms.parse_number(form["tolerance"], "tolerance")
    return {"redundancy": policy}
