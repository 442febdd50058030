"""Builds the OpenAPI schemas of the request bodies that submit tasks and batches.

They are generated from the structs, and then extended with the short forms that the API also accepts, such
as a plain string in place of a ``source`` object.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, get_args

import msgspec

from accord.config import field_docs
from accord.core.model.serialization import constraints_of
from accord.core.model.spec import (
    Canary,
    CaseAccess,
    CasePackRef,
    Comparator,
    Environment,
    Image,
    ImageCommand,
    ProblemRef,
    Runnable,
    Step,
    Submission,
    Toolchain,
    shorthand_types,
)
from accord.gateway.api.intake.batch import BatchIn, TasksIn, UploadedText
from accord.gateway.api.intake.retries import EDITABLE_FIELDS, SHORT_FORM_FIELDS
from accord.gateway.extension import GatewayExtension

_REF_PREFIX = "#/components/schemas/"
_Schema = dict[str, Any]

_STRING_SCHEMA: _Schema = {"type": "string"}
_CONTENT_SCHEMA: _Schema = {
    "title": "Content",
    "description": "A string, bytes in base64, or the SHA-256 of an uploaded blob.",
    "anyOf": [
        _STRING_SCHEMA,
        *(
            {
                "type": "object",
                "properties": {name: _STRING_SCHEMA},
                "required": [name],
                "additionalProperties": False,
            }
            for name in ("base64", "sha256")
        ),
    ],
}
_SHORTHAND_SCHEMAS: Mapping[str, _Schema] = {
    "source": {"$ref": f"{_REF_PREFIX}Content"},
    "comparator": {"enum": list(shorthand_types(Comparator))},
    "assimilate": _STRING_SCHEMA,
    "expected": _STRING_SCHEMA,
    "after": _STRING_SCHEMA,
}
"""The schemas of the short forms that are accepted instead of an object, by field name."""
_EXAMPLE_TASK = {"language": "python", "source": "print(6 * 7)"}
_EXAMPLES: Mapping[str, _Schema] = {
    "Submission": _EXAMPLE_TASK,
    "Edit": {"limits": {"wall": 5}},
    "TasksIn": {"tasks": [_EXAMPLE_TASK]},
    "BatchIn": {
        "template": {"execute": {"command": "echo {n}"}},
        "parameters": {"n": {"range": [0, 3]}},
    },
}
"""The example that the API browser prefills for each schema, by name."""


def request_schemas(extensions: Iterable[GatewayExtension]) -> dict[str, _Schema]:
    """Return, by name, the schemas of the request bodies that the gateway and these extensions parse
    themselves.
    """
    app_examples = {type_: example for app in extensions for type_, example in app.schemas.items()}
    examples = {**_EXAMPLES, **{type_.__name__: example for type_, example in app_examples.items()}}

    roots = [Submission, BatchIn, TasksIn, *app_examples]
    _, generated = msgspec.json.schema_components(roots, ref_template=_REF_PREFIX + "{name}")
    types = _find_structs(roots)
    by_name = {name: _document_schema(schema, types[name]) for name, schema in generated.items()}

    step = by_name[Step.__name__]["properties"]
    for name, schema in by_name.items():
        if issubclass(types[name], Runnable):
            schema["properties"] |= {field: step[field] for field in SHORT_FORM_FIELDS}

    task = by_name[Submission.__name__]["properties"]
    del task["case_pack"], by_name[CasePackRef.__name__]  # Accord sets them itself
    del task["problem"], by_name[ProblemRef.__name__], by_name[CaseAccess.__name__]
    del task["toolchain"], task["checker_toolchains"]
    del by_name[Toolchain.__name__], by_name[Canary.__name__]
    # Users refer to an environment or an image only by its name.
    del by_name[Environment.__name__], by_name[Image.__name__], by_name[ImageCommand.__name__]
    task["environment"] = {**_STRING_SCHEMA, "description": task["environment"]["description"]}

    # The parser also accepts these short forms, which the structs do not describe.
    task["check"] = {**task["check"], "anyOf": [task["check"]["items"], {"type": "array"}]}
    del task["check"]["type"]
    task["expected"]["anyOf"][-1] = {"$ref": f"{_REF_PREFIX}Content"}
    cases_description = task["cases"].pop("description")
    task["cases"] = {
        "anyOf": [task["cases"], {"$ref": f"{_REF_PREFIX}{UploadedText.__name__}"}],
        "description": cases_description,
    }
    task["after"]["anyOf"][0]["items"] = {
        "anyOf": [{"$ref": f"{_REF_PREFIX}Dependency"}, _STRING_SCHEMA]
    }
    task["on_finish"] = {
        **_STRING_SCHEMA,
        "description": "A webhook URL, called when the task is done.",
    }
    retry_rule = task["retry"]["additionalProperties"]
    task["retry"]["additionalProperties"] = {"anyOf": [retry_rule, {"type": "integer"}]}

    edit = {
        "title": "Edit",
        "description": "The changes to apply when a task is retried.",
        "type": "object",
        "properties": {name: task[name] for name in EDITABLE_FIELDS},
        "additionalProperties": False,
    }
    by_name |= {"Content": _CONTENT_SCHEMA, "Edit": edit}
    return by_name | {
        name: {**by_name[name], "examples": [example]} for name, example in examples.items()
    }


def _find_structs(roots: Iterable[Any]) -> dict[str, type[msgspec.Struct]]:
    """Return, by name, these structs and all structs that their fields can contain."""
    found: dict[str, type[msgspec.Struct]] = {}
    pending = list(roots)
    while pending:
        type_ = pending.pop()
        if not (isinstance(type_, type) and issubclass(type_, msgspec.Struct)):
            pending.extend(get_args(type_))
        elif type_.__name__ not in found:
            found[type_.__name__] = type_
            pending.extend(field.type for field in msgspec.structs.fields(type_))
    return found


def _document_schema(schema: _Schema, type_: type[msgspec.Struct]) -> _Schema:
    """Add descriptions, limits and shorthands to a schema, and require only what cannot be omitted."""
    docs = field_docs(type_)
    bounds = constraints_of(type_)
    fields = {}
    for name, field in schema.get("properties", {}).items():
        shorthands = [_SHORTHAND_SCHEMAS[name]] if name in _SHORTHAND_SCHEMAS else []
        field = {**field, **bounds.get(name, {})}
        field = {"anyOf": [field, *shorthands]} if shorthands else field
        fields[name] = {**field, "description": docs[name]} if docs.get(name) else field
    has_short_form = issubclass(type_, Runnable | Step)
    required = [name for name in schema.get("required", ()) if not has_short_form or name == "type"]
    return {**schema, "properties": fields, "required": required, "additionalProperties": False}
