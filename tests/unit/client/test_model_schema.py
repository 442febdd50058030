"""The SDK's models match the response schemas in the API's OpenAPI document.

``from_json`` ignores unknown fields and defaults missing ones, so a field that is renamed on only one
side would otherwise go unnoticed.
"""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import pytest

from accord.client import model
from tests.support.site import Site

Schema = Mapping[str, Any]

MODELS = model._ApiModel.__subclasses__()
JSON_TYPES = {
    str: {"string"},
    bool: {"boolean"},
    int: {"integer"},
    float: {"number", "integer"},
    Mapping: {"object"},
    Sequence: {"array"},
}
RAW_ONLY_FIELDS: dict[str, set[str]] = {
    "Replica": {"error", "error_code", "killed_at", "over_time", "report_deadline"},
    "Case": {"stderr_range", "stdout_range"},
    "Task": {
        "autograder",
        "cancel_requested_at",
        "compile_stderr_truncated",
        "compile_stdout_truncated",
        "disputed_by",
        "done",
        "hr_class",
        "comparison",
        "key",
        "links",
        "need_validate",
        "replayed_by",
        "spec",
        "stderr_truncated",
        "stdout_truncated",
    },
    "Batch": {
        "cancel_requested_at",
        "cushion",
        "reduce",
        "links",
        "omitted",
        "template",
        "toolchains",
    },
    "Problem": {
        "audience",
        "created",
        "exam",
        "language_choices",
        "language_limits",
        "links",
        "show",
        "toolchains",
    },
    "Executor": {
        "address",
        "benchmark",
        "cpu",
        "disk",
        "isolation_checks",
        "os",
        "owner",
        "public",
        "registered",
        "version",
    },
    "Judicator": {"now"},
}
"""By model, the response fields that SDK users read from ``raw``."""


@pytest.fixture(scope="module")
def schemas(shared_site: Site) -> Mapping[str, Schema]:
    document = shared_site.get("/api/openapi.json").json or {}
    return dict(document["components"]["schemas"])


def field_types(model_class: type) -> dict[str, Any]:
    hints = typing.get_type_hints(model_class)
    return {name: hint for name, hint in hints.items() if name != "raw"}


def alternatives(schema: Schema, schemas: Mapping[str, Schema]) -> Iterator[Schema]:
    """Yield the non-null alternatives of a schema, with references resolved."""
    if "$ref" in schema:
        yield from alternatives(schemas[schema["$ref"].rpartition("/")[2]], schemas)
    elif members := schema.get("anyOf") or schema.get("oneOf") or schema.get("allOf"):
        for member in members:
            yield from alternatives(member, schemas)
    elif schema.get("type") != "null":
        yield schema


def is_compatible(hint: Any, schema: Schema, schemas: Mapping[str, Schema]) -> bool:
    """Return whether ``hint`` covers every value of ``schema``. A null becomes the field's default."""
    if hint is Any:
        return True
    members = typing.get_args(hint) if isinstance(hint, types.UnionType) else (hint,)
    return all(
        any(_covers(member, option, schemas) for member in members if member is not type(None))
        for option in alternatives(schema, schemas)
    )


def _covers(hint: Any, schema: Schema, schemas: Mapping[str, Schema]) -> bool:
    if hint in MODELS:
        return schema == schema_for(hint, schemas)
    origin = typing.get_origin(hint) or hint
    if schema.get("type") not in JSON_TYPES[origin]:
        return False
    element = schema.get("items") or schema.get("additionalProperties")
    return not isinstance(element, Mapping) or is_compatible(
        typing.get_args(hint)[-1], element, schemas
    )


def schema_for(model_class: type, schemas: Mapping[str, Schema]) -> Schema:
    """Return the schema named after a model, or else that of the ``Task`` field that holds it."""
    model_name = model_class.__name__
    if named := schemas.get(f"{model_name}Out"):
        return named
    for name, hint in field_types(model.Task).items():
        if model_class in typing.get_args(hint):
            (schema,) = alternatives(schemas["TaskOut"]["properties"][name], schemas)
            return next(alternatives(schema.get("items", schema), schemas))
    pytest.fail(f"The API has no schema {model_name}Out.")


@pytest.mark.parametrize("model_class", MODELS)
def test_every_model_field_is_in_the_schema_with_a_compatible_type(model_class, schemas):
    properties = schema_for(model_class, schemas)["properties"]
    hints = field_types(model_class)
    assert hints.keys() - properties.keys() == set()
    assert {
        name: (hint, properties[name])
        for name, hint in hints.items()
        if not is_compatible(hint, properties[name], schemas)
    } == {}


@pytest.mark.parametrize("model_class", MODELS)
def test_every_schema_field_is_in_the_model_or_listed_as_raw_only(model_class, schemas):
    properties = schema_for(model_class, schemas)["properties"]
    missing = properties.keys() - {field.name for field in dataclasses.fields(model_class)}
    assert missing == RAW_ONLY_FIELDS.get(model_class.__name__, set())


@pytest.mark.parametrize(
    ("hint", "schema"),
    [
        (int, {"type": "number"}),
        (str | None, {"anyOf": [{"type": "string"}, {"type": "object"}]}),
        (Sequence[str], {"type": "array", "items": {"type": "integer"}}),
        (Mapping[str, int], {"type": "object", "additionalProperties": {"type": "string"}}),
    ],
)
def test_incompatible_types_are_detected(hint, schema):
    assert not is_compatible(hint, schema, {})
