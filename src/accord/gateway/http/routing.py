"""Routes that put off work until it is needed. Done at once, it would be a third of a gateway's start."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from flask_openapi3.blueprint import APIBlueprint
from werkzeug.routing import Rule


class LazyApiBlueprint(APIBlueprint):
    """An API blueprint whose operations are missing from ``paths`` until ``describe_operations``."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._undescribed: list[Callable[[], object]] = []

    def _collect_openapi_info(self, *args: Any, **kwargs: Any) -> Any:
        collect = functools.partial(super()._collect_openapi_info, *args, **kwargs)
        self._undescribed.append(collect)
        return collect(doc_ui=False)  # only the types of the parameters

    def describe_operations(self) -> None:
        """Fill in ``paths``, ``tags`` and ``components_schemas``. Idempotent."""
        while self._undescribed:
            self._undescribed.pop(0)()


class LazyRule(Rule):
    """A URL rule that compiles its code for ``url_for`` on first use."""

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:  # noqa: FBT001, FBT002  # Werkzeug's signature
        compile_once = functools.cache(functools.partial(super()._compile_builder, append_unknown))
        return lambda rule, /, *args, **values: compile_once()(rule, *args, **values)
