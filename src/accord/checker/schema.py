"""JSON Schema validation with ``jsonschema``, which the executor mounts in the sandbox."""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING, Any

from accord.core.grading.diff import excerpt, make_feedback, shorten_json_path

if TYPE_CHECKING:
    from accord.core.grading.diff import Difference


class UnsupportedPython(Exception):
    """The sandbox's Python cannot run this check."""


def find_schema_violation(schema: object, value: object) -> Difference | None:
    """Return the most relevant violation of the schema, or None. The default draft is 2020-12.

    Raises ValueError if the schema is invalid or incomplete, or UnsupportedPython if ``jsonschema`` cannot
    be imported.
    """
    jsonschema = _import_jsonschema()
    if not isinstance(schema, (dict, bool)):
        raise ValueError("A schema must be a JSON object.")  # noqa: TRY004  # invalid user input
    validator_class = _validator_class_for(jsonschema, schema)
    try:
        validator_class.check_schema(schema)
        best_error = jsonschema.exceptions.best_match(validator_class(schema).iter_errors(value))
    except jsonschema.exceptions.SchemaError as error:
        raise ValueError(f"The schema is not valid: {excerpt(error.message)}.") from error
    except RecursionError:
        return make_feedback("The JSON is nested too deeply for this schema")
    except OverflowError:
        return make_feedback("The JSON has numbers that are too large for this schema")
    except (re.error, jsonschema.exceptions._WrappedReferencingError) as error:
        reason = excerpt(str(error))
        raise ValueError(f"The schema cannot be used: {reason}.") from error
    if best_error is None:
        return None
    location = shorten_json_path(best_error.json_path)
    return make_feedback(
        f"The value at {location} does not match the schema: {excerpt(best_error.message)}",
        location,
    )


def _validator_class_for(jsonschema: Any, schema: object) -> Any:
    """Return the validator for the schema's draft. Raises ValueError if the draft is unknown."""
    latest = jsonschema.Draft202012Validator
    if not isinstance(schema, dict) or "$schema" not in schema:
        return latest
    name = schema["$schema"]
    validator_class = (
        jsonschema.validators.validator_for(schema, None) if isinstance(name, str) else None
    )
    if validator_class is None:
        raise ValueError(
            f"The schema names an unknown $schema: {excerpt(str(name))}. Without $schema, it is read as "
            f"{latest.META_SCHEMA['$id']}."
        )
    return validator_class


def _import_jsonschema() -> Any:
    try:
        from accord.checker import rpds

        sys.modules.setdefault("rpds", rpds)
        import jsonschema
    except (ImportError, SyntaxError, TypeError) as error:
        version = ".".join(map(str, sys.version_info[:2]))
        raise UnsupportedPython(
            f"The Python {version} in this executor's sandboxes cannot check JSON Schema: {error}"
        ) from error
    return jsonschema
