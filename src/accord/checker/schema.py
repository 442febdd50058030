"""JSON Schema validation with ``jsonschema_rs``, which the executor mounts in the sandbox.

That library uses CPython's stable ABI, so the sandbox may have another Python version than the executor.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NoReturn

from accord.core.grading.diff import excerpt, make_feedback, shorten_json_path

if TYPE_CHECKING:
    from accord.core.grading.diff import Difference

MAX_VALUE_DEPTH = 200
"""The deepest nesting of a JSON value that is validated. The validator recurses on the native
stack, where an overflow would crash the checker.
"""


class UnsupportedPython(Exception):
    """The sandbox's Python cannot run this check."""


def find_schema_violation(schema: object, value: object) -> Difference | None:
    """Return the first violation of the schema, or None. The default draft is 2020-12.

    Raises ValueError if the schema is invalid or incomplete, or UnsupportedPython if the validator cannot
    be imported.
    """
    library = _import_library()
    if not isinstance(schema, (dict, bool)):
        raise ValueError("A schema must be a JSON object.")  # noqa: TRY004  # invalid user input
    try:
        validator = library.validator_for(schema, validate_formats=False, retriever=_refuse_file)
    except (library.ValidationError, library.ReferencingError) as error:
        raise ValueError(f"The schema is not valid: {excerpt(error.message)}.") from error
    if _measure_depth(value) > MAX_VALUE_DEPTH:
        return make_feedback(f"The JSON is nested more than {MAX_VALUE_DEPTH} levels deep")
    try:
        validator.validate(value)
    except library.ValidationError as error:
        location = shorten_json_path(_format_path(error.instance_path))
        message = f"The value at {location} does not match the schema: {excerpt(error.message)}"
        return make_feedback(message, location)
    except ValueError as error:  # the output's fault, such as a lone surrogate in a string
        return make_feedback(f"The JSON cannot be validated: {excerpt(str(error))}")
    return None


def _refuse_file(uri: str) -> NoReturn:
    raise ValueError(f"a schema cannot load other files, such as {uri}")


def _measure_depth(value: object) -> int:
    depth = 0
    level = [value]
    while containers := [item for item in level if isinstance(item, (dict, list))]:
        depth += 1
        level = []
        for container in containers:
            level.extend(container.values() if isinstance(container, dict) else container)
    return depth


def _format_path(steps: Iterable[str | int]) -> str:
    """Return the JSONPath of a value.

    >>> _format_path(["rows", 2, "first name"])
    "$.rows[2]['first name']"
    """
    path = "$"
    for step in steps:
        path += f".{step}" if str(step).isidentifier() else f"[{step!r}]"
    return path


def _import_library() -> Any:
    try:
        import jsonschema_rs
    except (ImportError, SyntaxError, TypeError) as error:
        version = ".".join(map(str, sys.version_info[:2]))
        raise UnsupportedPython(
            f"The Python {version} in this executor's sandboxes cannot check JSON Schema: {error}"
        ) from error
    return jsonschema_rs
