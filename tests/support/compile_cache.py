"""Lets the tests of a run share compiled URL rules, templates and the parameters of commands.

Each test builds its own gateway or command line. Most of that work has the same result every time.
"""

from __future__ import annotations

from functools import cache
from importlib.metadata import entry_points
from types import MethodType
from typing import ClassVar

import pytest
from jinja2.bccache import Bucket, BytecodeCache
from typer.utils import get_params_from_function
from werkzeug.routing import Rule

from accord.gateway.app import GatewayApp


class _CachedRule(Rule):
    _compiled: ClassVar[dict[tuple[str, str], Rule]] = {}

    def compile(self) -> None:
        first = self._compiled.setdefault((self.rule, repr(self.defaults)), self)
        if first is self:
            super().compile()
            return
        for name in ("arguments", "_parts", "_trace", "_converters"):
            setattr(self, name, getattr(first, name))
        for name in ("_build", "_build_unknown"):
            setattr(self, name, MethodType(getattr(first, name).__func__, self))


class _TemplateCache(BytecodeCache):
    def __init__(self) -> None:
        self._compiled: dict[str, bytes] = {}

    def load_bytecode(self, bucket: Bucket) -> None:
        if bucket.key in self._compiled:
            bucket.bytecode_from_string(self._compiled[bucket.key])

    def dump_bytecode(self, bucket: Bucket) -> None:
        self._compiled[bucket.key] = bucket.bytecode_to_string()


def share_compiled_code(patch: pytest.MonkeyPatch) -> None:
    """Applies to every application that is built until ``patch`` is undone."""
    patch.setattr(GatewayApp, "url_rule_class", _CachedRule)
    options = {**GatewayApp.jinja_options, "bytecode_cache": _TemplateCache()}
    patch.setattr(GatewayApp, "jinja_options", options)
    patch.setattr("flask_openapi3.openapi.entry_points", cache(entry_points))
    patch.setattr("typer.main.get_params_from_function", cache(get_params_from_function))
