"""The schemas of what is submitted: those of its structs, and what the short form takes beside them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from accord.config import field_docs
from accord.core.model.serialization import bounds_of
from accord.core.model.spec import (
    Comparator,
    Environment,
    Runnable,
    Step,
    Submission,
    Tests,
    plain_types,
)
from accord.gateway.api.intake.batch import BatchIn, TasksIn
from accord.gateway.api.intake.task import EDITABLE, SHORT
from accord.gateway.extension import GatewayExtension

_REF = "#/components/schemas/"
_Schema = dict[str, Any]

_TEXT: _Schema = {"type": "string"}
_CONTENT: _Schema = {
    "title": "Content",
    "description": "A text, other bytes in base64, or the SHA-256 of a blob that was uploaded.",
    "anyOf": [
        _TEXT,
        *(
            {
                "type": "object",
                "properties": {name: _TEXT},
                "required": [name],
                "additionalProperties": False,
            }
            for name in ("base64", "sha256")
        ),
    ],
}
_ALSO: Mapping[str, _Schema] = {
    "source": {"$ref": f"{_REF}Content"},
    "comparator": {"enum": list(plain_types(Comparator))},
    "assimilate": _TEXT,
    "expected": _TEXT,
    "after": _TEXT,
}
"""By field: what may stand in the place of an object."""
_PROGRAM = {"language": "python", "source": "print(6 * 7)"}
_EXAMPLES: Mapping[str, _Schema] = {
    "Submission": _PROGRAM,
    "Edit": {"limits": {"wall": 5}},
    "TasksIn": {"tasks": [_PROGRAM]},
    "BatchIn": {
        "template": {"execute": {"command": "echo {n}"}},
        "parameters": {"n": {"range": [0, 3]}},
    },
}
"""By schema: what the page of all calls fills in."""


def schemas(extensions: Iterable[GatewayExtension]) -> dict[str, _Schema]:
    """Return the schemas of what the kernel and these apps parse by hand, by name."""
    of_apps = {type_: example for app in extensions for type_, example in app.schemas.items()}
    examples = {**_EXAMPLES, **{type_.__name__: example for type_, example in of_apps.items()}}
    _, found = msgspec.json.schema_components(
        [Submission, BatchIn, TasksIn, *of_apps], ref_template=_REF + "{name}"
    )
    types = {type_.__name__: type_ for type_ in _structs(msgspec.Struct)}
    shown = {name: _shown(schema, types[name]) for name, schema in found.items()}
    step = shown[Step.__name__]["properties"]
    for name, schema in shown.items():
        if issubclass(types[name], Runnable):
            schema["properties"] |= {field: step[field] for field in SHORT}
    task = shown[Submission.__name__]["properties"]
    del task["tests"], shown[Tests.__name__]  # Accord sets them itself
    del shown[Environment.__name__]  # users give its name
    task["environment"] = {**_TEXT, "description": task["environment"]["description"]}
    task["check"] = {**task["check"], "anyOf": [task["check"]["items"], {"type": "array"}]}
    del task["check"]["type"]
    task["after"]["anyOf"][0]["items"] = {"anyOf": [{"$ref": f"{_REF}Dependency"}, _TEXT]}
    task["on_finish"] = {**_TEXT, "description": "An address that is called when the task is done."}
    again = task["retry"]["additionalProperties"]
    task["retry"]["additionalProperties"] = {"anyOf": [again, {"type": "integer"}]}
    edit = {
        "title": "Edit",
        "description": "What is to be different when a task is tried once more.",
        "type": "object",
        "properties": {name: task[name] for name in EDITABLE},
        "additionalProperties": False,
    }
    shown |= {"Content": _CONTENT, "Edit": edit}
    return shown | {name: {**shown[name], "examples": [one]} for name, one in examples.items()}


def _structs(type_: type[msgspec.Struct]) -> Iterable[type[msgspec.Struct]]:
    for below in type_.__subclasses__():
        yield below
        yield from _structs(below)


def _shown(schema: _Schema, type_: type[msgspec.Struct]) -> _Schema:
    """With what fields mean, and with nothing required that can be left out."""
    docs, bounds = field_docs(type_), bounds_of(type_)
    fields = {}
    for name, field in schema.get("properties", {}).items():
        also = [_ALSO[name]] if name in _ALSO else []
        field = {**field, **bounds.get(name, {})}
        field = {"anyOf": [field, *also]} if also else field
        fields[name] = {**field, "description": docs[name]} if docs.get(name) else field
    short = issubclass(type_, Runnable | Step)
    needed = [name for name in schema.get("required", ()) if not short or name == "type"]
    return {**schema, "properties": fields, "required": needed, "additionalProperties": False}
