"""JSON Schema, by the library ``jsonschema``, which the executor shows in the box."""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING, Any

from accord.core.grading.diff import finding, place, shown

if TYPE_CHECKING:
    from accord.core.grading.diff import Difference


class Unable(Exception):
    """This Python cannot do it."""


def violation(schema: object, value: object) -> Difference | None:
    """Return where a value first breaks a schema; None where it does not. The schema names its draft,
    else it is of 2020-12.

    Raises ValueError where the schema is wrong or incomplete; Unable.
    """
    jsonschema = _library()
    if not isinstance(schema, (dict, bool)):
        raise ValueError("A schema must be a JSON object.")  # noqa: TRY004  # of a user's text
    kind = _dialect(jsonschema, schema)
    try:
        kind.check_schema(schema)
        found = jsonschema.exceptions.best_match(kind(schema).iter_errors(value))
    except jsonschema.exceptions.SchemaError as error:
        raise ValueError(f"The schema is not valid: {shown(error.message)}.") from error
    except RecursionError:
        return finding("The JSON is nested too deeply for this schema")
    except OverflowError:
        return finding("The JSON has numbers that are too large for this schema")
    except (re.error, jsonschema.exceptions._WrappedReferencingError) as error:
        said = shown(str(error))
        raise ValueError(f"The schema cannot be used: {said}.") from error
    if found is None:
        return None
    at = place(found.json_path)
    return finding(f"The value at {at} does not match the schema: {shown(found.message)}", at)


def _dialect(jsonschema: Any, schema: object) -> Any:
    """Return the validator for the draft of a schema. Raises ValueError where it names an unknown one."""
    latest = jsonschema.Draft202012Validator
    if not isinstance(schema, dict) or "$schema" not in schema:
        return latest
    name = schema["$schema"]
    kind = jsonschema.validators.validator_for(schema, None) if isinstance(name, str) else None
    if kind is None:
        raise ValueError(
            f"The schema names an unknown $schema: {shown(str(name))}. Without $schema, it is read as "
            f"{latest.META_SCHEMA['$id']}."
        )
    return kind


def _library() -> Any:
    try:
        from accord.checker import rpds

        sys.modules.setdefault("rpds", rpds)
        import jsonschema
    except (ImportError, SyntaxError, TypeError) as error:
        version = ".".join(map(str, sys.version_info[:2]))
        raise Unable(
            f"The Python {version} in this executor's boxes cannot check JSON Schema: {error}"
        ) from error
    return jsonschema
