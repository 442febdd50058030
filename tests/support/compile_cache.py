"""Lets the gateways of a test run share compiled URL rules and templates.

Each test builds its own application. Compiling is nine tenths of that, and has the same result every time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar

import pytest
from jinja2.bccache import Bucket, BytecodeCache
from werkzeug.routing import Rule

from accord.gateway.app import GatewayApp

UrlBuilder = Callable[..., tuple[str, str]]


class _CachedRule(Rule):
    _builders: ClassVar[dict[tuple[str, str, bool], UrlBuilder]] = {}

    def _compile_builder(self, append_unknown: bool = True) -> UrlBuilder:
        key = (self.rule, repr(self.defaults), append_unknown)
        if key not in self._builders:
            self._builders[key] = super()._compile_builder(append_unknown)
        return self._builders[key]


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
