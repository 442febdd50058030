"""The source files of a task or a template, highlighted for a page."""

from __future__ import annotations

import msgspec
from markupsafe import Markup

from accord.core.model.spec import Spec
from accord.gateway.api.responses import read_text_preview
from accord.gateway.http.auth import current_services
from accord.gateway.web.widgets.error_locations import Location
from accord.gateway.web.widgets.highlight import highlight_lines

MAX_SOURCE_FILES = 5


class HighlightedFile(msgspec.Struct, frozen=True, kw_only=True):
    """A syntax-highlighted source file."""

    name: str
    lines: list[Markup]
    error_lines: frozenset[int]
    """Line numbers mentioned by an exception or a compiler error."""


def highlight_sources(spec: Spec, errors: list[Location]) -> list[HighlightedFile]:
    files = spec.source.files if spec.source else {}
    source_files = []
    for name, content in list(files.items())[:MAX_SOURCE_FILES]:
        text, _, problem = read_text_preview(current_services().judicator, content)
        text = f"(This file is {problem}.)" if problem else text
        if text and "\0" not in text:
            error_lines = frozenset(error.line for error in errors if error.file == name)
            source_files.append(
                HighlightedFile(
                    name=name, lines=highlight_lines(name, text), error_lines=error_lines
                )
            )
    return source_files
