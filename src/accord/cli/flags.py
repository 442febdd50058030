"""Command classes whose help shows ``--wait`` instead of Typer's ``--wait <bool>``.

They also convert simple option values themselves, to start faster. Typer would import pydantic and
build a validator for every option, given or not, and ``accord run`` without a server would then
take 0.91 s of CPU time instead of 0.54.
"""

from __future__ import annotations

import functools
import os
import re
from pathlib import Path
from typing import Any

from typer.core import TyperCommand, TyperGroup, TyperOption


class PlainFlagsCommand(TyperCommand):
    """A command whose flags have no value type in the help."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _adjust_params(super().get_params(ctx))


class PlainFlagsGroup(TyperGroup):
    """A group of commands whose flags have no value type in the help."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _adjust_params(super().get_params(ctx))


def _adjust_params(params: list[Any]) -> list[Any]:
    for param in params:
        param.process_value = functools.partial(_process_value, param)
        if isinstance(param, TyperOption) and param.is_flag:
            param.metavar = ""
    return params


def _process_value(param: Any, ctx: Any, value: Any) -> Any:
    """Process an option's value as Typer does, but build no validator for a missing or plainly
    valid value.
    """
    if isinstance(value, float) and value == param.default:
        return value

    if (plain := _convert_plain_value(param.type_descriptor, value)) is not None:
        value = plain
    elif value is not None or param.required:
        return type(param).process_value(param, ctx, value)
    return param.callback(ctx, param, value) if param.callback else value


def _convert_plain_value(declared: Any, value: Any) -> str | int | Path | None:
    """Return the string, count or path that Typer would, or None if Typer has to decide."""
    info = declared.parameter_info
    if not (isinstance(value, str) and value.isascii()) or info.parser or declared.is_choice:
        return None
    if declared.annotation is Path:
        has_rules = info.exists or info.writable or info.resolve_path or info.path_type
        is_readable = os.access(value, os.R_OK) or not os.access(value, os.F_OK)
        is_plain = info.file_okay and info.dir_okay and is_readable and not has_rules
        return Path(value) if is_plain else None
    if declared.annotation is int and re.fullmatch("[0-9]{1,9}", value):
        number = int(value)
        is_too_large = info.max is not None and number > info.max
        return None if number < (info.min or 0) or is_too_large else number
    return value if declared.annotation is str and not declared.is_path else None
