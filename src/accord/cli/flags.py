"""Command classes whose help shows ``--wait`` instead of Typer's ``--wait <bool>``.

They also pass on plain values themselves. Typer imports pydantic and builds a validator for every option,
given or not, which would be a quarter of a short command's time.
"""

from __future__ import annotations

import functools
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
    """Like Typer's method, but a missing value or an ASCII string is not converted."""
    declared = param.type_descriptor
    has_conversion = declared.parameter_info.parser or declared.is_path or declared.is_choice
    is_plain_string = declared.annotation is str and isinstance(value, str) and value.isascii()
    if value in (None, ()) and not param.required:
        value = () if param.multiple or param.nargs == -1 else None
    elif has_conversion or not is_plain_string:
        return type(param).process_value(param, ctx, value)
    return param.callback(ctx, param, value) if param.callback else value
