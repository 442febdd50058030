"""Converts a submitted document to a struct, with errors that name the field and what it takes."""

from __future__ import annotations

import difflib
import functools
import re
import types
import typing
from collections.abc import Callable, Mapping, Sized
from typing import Any

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.result import Content
from accord.core.model.serialization import constraints_of

_COUNT_ADVICE_BY_FIELD = {
    "source.files": " Send more files as a zip file: source.zip, or archive= in Python."
}


#
# msgspec ignores unknown fields inside unions, and reports no path inside maps. So the document
# and the type are walked together first, to reject unknown fields (with a suggestion) and to
# load contents.

LoadContent = Callable[[object, str], Content]
"""Converts the JSON value at a field path to a Content. Raises Invalid."""


_MAX_SUGGESTION_CHARS = 64
"""Unknown field names longer than this get no "did you mean", because comparing them is slow."""
_TYPE_NAMES = {
    "int": "an integer",
    "float": "a number",
    "str": "a string",
    "bool": "true or false",
    "array": "a list",
    "object": "an object",
}
_WRONG_TYPE_PATTERN = re.compile(r"Expected `([^`]+)`(?:, got `([^`]+)`)?")
_MISSING_FIELD_PATTERN = re.compile(r"Object missing required field `([^`]+)`")


class _ConvertOptions(msgspec.Struct, frozen=True):
    load_content: LoadContent
    strict: bool


def convert_document[T: msgspec.Struct](
    document: object, type_: type[T], load_content: LoadContent, *, lax: bool = False
) -> T:
    """Convert a document to a struct. ``lax`` accepts numbers as strings, as forms send them.

    Raises Invalid with the field path, and whatever ``load_content`` raises.
    """
    options = _ConvertOptions(load_content, strict=not lax)
    parsed: T = _convert(
        _apply_walker(document, _walker_for(type_), "", options), type_, "", options
    )
    return parsed


def _convert(value: object, hint: Any, path: str, options: _ConvertOptions) -> Any:
    try:
        return msgspec.convert(value, hint, strict=options.strict)
    except msgspec.ValidationError as error:
        raise _translate_msgspec_error(str(error), path) from error
    except RecursionError as error:
        raise Invalid("The document is nested too deeply. Nest it less.", field=path) from error


def reject_content(value: object, path: str) -> Content:
    """A ``LoadContent`` for documents that have no contents."""
    raise Invalid(f"{path} cannot be {type(value).__name__}.", field=path)


_Walker = Callable[[Any, str, _ConvertOptions], Any]


def _apply_walker(
    value: object, walker: _Walker | None, path: str, options: _ConvertOptions
) -> object:
    return value if walker is None or value is None else walker(value, path, options)


@functools.cache
def _walker_for(hint: Any) -> _Walker | None:
    """Return the function that walks values of a type, or None if they hold nothing to check."""
    origin = typing.get_origin(hint)
    args = typing.get_args(hint)
    if origin is typing.Annotated:
        return _walker_for(args[0])
    if hint is Content:
        return lambda value, path, options: options.load_content(value, path)
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return _struct_walker(hint)
    if origin in (typing.Union, types.UnionType):
        return _union_walker(args)
    if origin is tuple:
        return _list_walker(_walker_for(args[0]))
    if isinstance(origin, type) and issubclass(origin, Mapping):
        return _map_walker(args[1])
    return None


def _struct_walker(type_: type[msgspec.Struct]) -> _Walker:
    # Evaluating annotations is slow, and a command that parses one task needs few of the types.
    build = functools.cache(functools.partial(_build_struct_walker, type_))
    return lambda value, path, options: build()(value, path, options)


def _build_struct_walker(type_: type[msgspec.Struct]) -> _Walker:
    hints = typing.get_type_hints(type_, include_extras=True)
    walkers = {name: _walker_for(hints[name]) for name in type_.__struct_fields__}
    if type_.__struct_config__.tag_field:
        walkers[type_.__struct_config__.tag_field] = None
    bounds = constraints_of(type_)

    def walk(value: Any, path: str, options: _ConvertOptions) -> Any:
        if not isinstance(value, dict):
            return value  # already a struct, or a wrong type that the conversion rejects
        fields = {}
        for name, field_value in value.items():
            if name not in walkers:
                raise _unknown_field_error(name, path, walkers)
            if isinstance(field_value, list | dict) and name in bounds:
                _check_item_count(field_value, bounds[name], _join_path(path, name))
            if field_value is not None:  # null means omitted
                fields[name] = _apply_walker(
                    field_value, walkers[name], _join_path(path, name), options
                )
        return fields

    return walk


def _check_item_count(value: Sized, constraints: Mapping[str, Any], path: str) -> None:
    """Reject an oversized collection before spending time on its items."""
    max_items = constraints.get("maxItems", constraints.get("maxProperties"))
    if max_items is not None and len(value) > max_items:
        advice = _COUNT_ADVICE_BY_FIELD.get(path.removeprefix("template."), "")
        raise Invalid(f"{path} takes at most {max_items}.{advice}", field=path)


def _union_walker(members: tuple[Any, ...]) -> _Walker | None:
    """Choose a tagged struct by its ``type`` field. Otherwise use the first member that has a walker."""
    tagged = {
        member.__struct_config__.tag: _walker_for(member)
        for member in members
        if isinstance(member, type)
        and issubclass(member, msgspec.Struct)
        and member.__struct_config__.tag
    }
    if not tagged:
        return next((walker for member in members if (walker := _walker_for(member))), None)

    def walk(value: Any, path: str, options: _ConvertOptions) -> Any:
        if not isinstance(value, dict):
            return value
        tag = value.get("type")
        if not isinstance(tag, str) or tag not in tagged:
            choices = ", ".join(map(str, tagged))
            field = _join_path(path, "type")
            raise Invalid(f"{field} must be one of {choices}.", field=field)
        return _apply_walker(value, tagged[tag], path, options)

    return walk


def _list_walker(item_walker: _Walker | None) -> _Walker | None:
    if item_walker is None:
        return None
    return lambda value, path, options: (
        [
            _apply_walker(item, item_walker, _join_path(path, str(n)), options)
            for n, item in enumerate(value)
        ]
        if isinstance(value, list | tuple)
        else value
    )


def _map_walker(hint: Any) -> _Walker | None:
    """Convert each value separately, because msgspec does not report which key is wrong."""
    value_walker = _walker_for(hint)
    if value_walker is None:
        return None

    def walk(value: Any, path: str, options: _ConvertOptions) -> Any:
        if not isinstance(value, dict):
            return value
        items = {}
        for key, item in value.items():
            item_path = _join_path(path, key[:100])
            items[key] = _convert(
                _apply_walker(item, value_walker, item_path, options), hint, item_path, options
            )
        return items

    return walk


def _join_path(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


def _unknown_field_error(name: str, path: str, valid_names: Mapping[str, object]) -> Invalid:
    field = _join_path(path, name[:100].encode("utf-8", "backslashreplace").decode())
    suggestions = (
        difflib.get_close_matches(name, valid_names, 1)
        if len(name) <= _MAX_SUGGESTION_CHARS
        else []
    )
    hint = (
        f"Did you mean {suggestions[0]}?"
        if suggestions
        else f"There are: {', '.join(valid_names)}."
    )
    return Invalid(f"{field}: there is no such field. {hint}", field=field)


def _translate_msgspec_error(message: str, base_path: str) -> Invalid:
    """Reword a msgspec validation message in JSON terms."""
    problem, _, location = (
        message.rpartition(" - at `$") if " - at `$" in message else (message, "", "")
    )
    inner_path = re.sub(r"\[(\d*)(?:\.\.\.)?\]", r".\1", location.rstrip("`")).strip(".")
    path = _join_path(base_path, inner_path) if inner_path else base_path
    if missing := _MISSING_FIELD_PATTERN.match(problem):
        field = _join_path(path, missing[1])
        return Invalid(f"{field} is needed. Add it.", field=field)
    if expected := _WRONG_TYPE_PATTERN.match(problem):
        type_names = [
            _TYPE_NAMES.get(kind, kind) for kind in expected[1].split(" | ") if kind != "null"
        ]
        actual_type = _TYPE_NAMES.get(expected[2] or "", expected[2] or "that")
        problem = f"must be {' or '.join(type_names)}, not {actual_type}"
    field = path or "The document"
    return Invalid(f"{field} {problem}.", field=path)
