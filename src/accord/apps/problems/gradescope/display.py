"""Render an autograder's report, for the page of a submission and the page that reviews a student."""

from __future__ import annotations

import re
from functools import partial

from flask import Blueprint, render_template
from markupsafe import Markup

from accord.apps.problems.catalog.statement import render_statement
from accord.apps.problems.gradescope.report import AutograderReportOut, build_report
from accord.core.grading.autograder import TextFormat
from accord.core.model.errors import Corrupt, NotFound
from accord.gateway.api.responses import TaskOut
from accord.gateway.http.fairness import run_in_thread

_MAX_RENDERED_CHARS = 64 << 10
"""The most HTML and Markdown that is rendered for one report. The rest is shown as plain text."""
_ANSI_ESCAPE_PATTERN = re.compile(r"\x1b\[[0-9;?]{0,50}[A-Za-z]")

blueprint = Blueprint("gradescope", __name__)


class TextRenderer:
    """Renders the untrusted texts of one report as safe HTML."""

    def __init__(self) -> None:
        self._remaining_chars = _MAX_RENDERED_CHARS

    def render(self, text: str, text_format: TextFormat) -> Markup:
        """Return a text in one of Gradescope's formats as HTML. ANSI colors are removed."""
        if text_format in ("text", "ansi") or len(text) > self._remaining_chars:
            return Markup('<span class="verbatim">{}</span>').format(
                _ANSI_ESCAPE_PATTERN.sub("", text)
            )
        self._remaining_chars -= len(text)
        if text_format != "md":
            # Reuse the Markdown renderer as an HTML sanitizer. The text becomes a single line of
            # HTML, which Markdown passes through unchanged.
            line_break = "<br>" if text_format == "simple_format" else "&#10;"
            text = f"<div>{line_break.join(text.splitlines()).replace('$', '&#36;')}</div>"
        return run_in_thread(partial(render_statement, text)).html


@blueprint.app_template_global()
def render_autograder_report(task: TaskOut) -> Markup:
    """Return the report of a task that an autograder has run."""
    try:
        report = build_report(task.id)
    except (NotFound, Corrupt) as error:
        report = AutograderReportOut(error=f"The report cannot be shown. {error.message}")
    html = render_template("autograder_report.html", task=task, report=report, texts=TextRenderer())
    return Markup(html)  # noqa: S704  # the template escapes its values
