"""Command classes whose help shows ``--wait`` instead of Typer's ``--wait <bool>``."""

from __future__ import annotations

from typing import Any

from typer.core import TyperCommand, TyperGroup, TyperOption


class PlainFlagsCommand(TyperCommand):
    """A command whose flags have no value type in the help."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _clear_flag_metavars(super().get_params(ctx))


class PlainFlagsGroup(TyperGroup):
    """A group of commands whose flags have no value type in the help."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _clear_flag_metavars(super().get_params(ctx))


def _clear_flag_metavars(params: list[Any]) -> list[Any]:
    for param in params:
        if isinstance(param, TyperOption) and param.is_flag:
            param.metavar = ""
    return params
