"""Finds the parts of a problem in a row, by their usual names or by the paths that the user gives."""

from __future__ import annotations

import itertools
import json
import math
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from accord.grader.errors import DataError, MissingField
from accord.grader.formats.encodings import convert, decode_text, decompress, is_compressed
from accord.grader.replies.messages import is_message

_ID_NAMES = ("task_id", "question_id", "problem_id", "id", "name")
_CONTAINER_NAMES = ("reward_model", "ground_truth", "verification_info", "verifier_metadata", "doc")
LIMIT_UNITS: Mapping[str, Mapping[str, float]] = {
    "time_limit": {"time_limit_seconds": 1, "time_limit_ms": 1e-3},
    "memory_limit": {"memory_limit_bytes": 1, "memory_limit_kb": 2**10, "memory_limit_mb": 2**20},
}
"""For each limit, the roles whose name has its unit, with that unit in seconds or bytes."""
USUAL_NAMES: Mapping[str, tuple[str, ...]] = {
    "tests": (
        *("base_input", "test_list", "test", "public_test_cases", "private_test_cases"),
        *("input_output", "public_tests", "private_tests", "generated_tests", "hidden_tests"),
        *("tests", "test_cases", "test_code", "unit_tests", "cases"),
        *("functional", "pytest", "assert_case", "test_command"),
        *_CONTAINER_NAMES,
        "official_tests",
    ),
    "id": _ID_NAMES,
    "solution": (
        *("canonical_solution", "reference_solution", "gold_standard_solution"),
        *("solution", "solutions", "code", "reference"),
    ),
    "entry_point": ("fn_name", "func_name", "entry_point"),
    "prompt": ("complete_prompt", "prompt", "code_prompt"),
    "setup": ("setup", "import_prefix"),
    "checker": ("checker", "generated_checker", "special_judge_program"),
    "language": ("language",),
    **{role: (role,) for role in ("files", "test_files", "reply_file", "database", "success_text")},
    "statement": (
        *("problem", "question", "question_content", "description", "problem_description"),
        *("problem_statement", "statement", "content", "prompt", "query"),
        *("input_format", "output_format", "note", "input_spec", "output_spec", "notes"),
        "responses_create_params",
    ),
    "difficulty": ("difficulty",),
    **{role: (role,) for units in LIMIT_UNITS.values() for role in units},
    "reply": (
        *("solution", "completion", "code_list", "completions", "output", "output_list"),
        *("reply", "generation", "generations", "response", "responses", "prediction", "resps"),
        *("messages", "conversations"),
    ),
    "sample_id": _ID_NAMES,
}
"""The names that are tried for each role, in this order."""
_RELATED_TEST_NAMES = (
    {"base_input", "test", "test_list"},
    {"test", "input_output"},
    {"public_test_cases", "private_test_cases"},
    {"public_tests", "private_tests", "generated_tests", "hidden_tests"},
)
"""The fields that EvalPlus, LeetCodeDataset, LiveCodeBench and CodeContests have together."""
_CODEFORCES_TEST_NAMES = ("official_tests", "generated_tests")
_METADATA_NAMES = ("extra_info", "metadata", "labels")
"""Tools put the fields for which they have no column into these."""
_MAX_LISTED_FIELDS = 60
_MAX_LISTED_DEPTH = 3

FieldPaths = Mapping[str, str | None]
"""A dotted path for some roles. None or an empty path says that the rows have no such field."""
Document = dict[str, Any]


def check_roles(paths: FieldPaths, roles: Collection[str]) -> None:
    """Raise ValueError if a path is given for anything but these roles."""
    if unknown := sorted(paths.keys() - roles):
        raise ValueError(f"{unknown[0]!r} is not the role of a field. Use: {', '.join(roles)}.")


def select_test_fields(document: Document, paths: FieldPaths) -> Document:
    """Return the fields that hold a row's tests, without decoding them. All rows of a problem share them.

    >>> select_test_fields({"info": {"asserts": "assert f()", "step": 7}}, {"tests": "info.asserts"})
    {'info.asserts': 'assert f()'}
    """
    if not (path := paths.get("tests")):
        return {name: document.get(name) for name in (*USUAL_NAMES["tests"], "inputs", "outputs")}
    value: Any = document
    for name in [path] if path in document else path.split("."):
        value = value.get(name, value) if isinstance(value, dict) else value
    return {path: value}


def select_problem_fields(document: Document, paths: FieldPaths, reply_name: str) -> Document:
    """Return the fields from which a row's problem is read: all but the reply, unless a path leads into it.

    >>> row = {"tests": "assert f()", "chat": ["def f():", "    return 1"]}
    >>> [list(select_problem_fields(row, paths, "chat")) for paths in ({}, {"prompt": "chat.0"})]
    [['tests'], ['tests', 'chat']]
    """
    others = (path for role, path in paths.items() if path and role != "reply")
    if any(path.startswith(reply_name) for path in others):
        return document
    return {name: value for name, value in document.items() if name != reply_name}


def advise_option(role: str) -> str:
    return f'Name the field with --field {role}=PATH, or in Python with fields={{"{role}": PATH}}.'


def is_blank(value: object) -> bool:
    """Return whether a value stands for nothing. Tables fill a missing cell with any of these."""
    if isinstance(value, str):
        return not value or value.isspace()
    if isinstance(value, list | dict):
        return all(map(is_blank, value.values() if isinstance(value, dict) else value))
    return value is None or (isinstance(value, float) and math.isnan(value))


def has_codeforces_fields(fields: Document) -> bool:
    """Return whether a row is from open-r1's Codeforces. CodeContests has ``generated_tests`` too."""
    if any(fields.get(name) is not None for name in ("official_tests", "official_tests_complete")):
        return True
    mode = fields.get("input_mode")
    return mode == "file" or (mode == "stdio" and fields.get("generated_tests") is not None)


class Row:
    """A row of a data set. Its methods raise DataError.

    ``reply_name`` is a field that has a model's reply, and so is never taken for a part of the problem.
    """

    def __init__(self, document: Document, paths: FieldPaths, reply_name: str = "") -> None:
        self.paths = paths
        self._document = document
        self._decoded: dict[str, Any] = {}
        self.expanded_chars = 0
        """The size to which its compressed field has expanded."""
        self.fields = {
            name: None if isinstance(value, float) and math.isnan(value) else value
            for name, value in document.items()
            if name != reply_name
        }
        """The fields in which usual names are looked up. ``find_tests`` adds those beside the tests."""

    def decode(self, value: Any) -> Any:
        """Return the value that a field encodes, or else the field's own value."""
        if not isinstance(value, str):
            return value
        if value not in self._decoded:
            if not is_compressed(value):
                self._decoded[value] = decode_text(value)
            elif self.expanded_chars:  # nested, their bounds would multiply
                raise DataError("It has several compressed fields. Store the others as plain JSON.")
            else:
                expanded = decompress(value)
                texts = [expanded] if isinstance(expanded, str) else expanded.values()
                self.expanded_chars = sum(map(len, texts))
                self._decoded[value] = decode_text(expanded)
        return self._decoded[value]

    def find_tests(self) -> tuple[str, Any]:
        """Return the name and the decoded value of the innermost field that has the tests."""
        name = ""
        value: Any = self.fields
        if path := self.paths.get("tests"):
            *parents, value = self._follow(path, "tests")
            name = path.rpartition(".")[2]
            for parent in parents[1:]:
                self._add_fields(parent)

        while isinstance(value := self.decode(value), dict):
            self._add_fields(value)
            if not (inner_name := self._choose_tests(value)):
                break
            name = inner_name
            value = value[inner_name]

        if not name and not {"inputs", "outputs"} <= value.keys():
            if value.keys().isdisjoint(USUAL_NAMES["tests"]):
                raise self.explain_missing("tests", "It has no field with tests.")
            value = None

        for metadata_name in _METADATA_NAMES:
            if isinstance(metadata := decode_text(self.fields.get(metadata_name)), dict):
                self.fields = metadata | _drop_nulls(self.fields)
        return name, value

    def _choose_tests(self, fields: Document) -> str:
        """Return the name of the field with tests, if any. Taking one of several would drop the others."""
        names = [name for name in USUAL_NAMES["tests"] if _has_tests(fields.get(name))]
        if has_codeforces_fields(fields):
            # Its reader adds the generated tests. A user who has merged them has named another field.
            names = [name for name in names if name not in _CODEFORCES_TEST_NAMES]
            names = names or [name for name in _CODEFORCES_TEST_NAMES[:1] if name in fields]
        rivals = [
            name
            for name in names[1:]
            if fields[name] != fields[names[0]]
            and not any({name, names[0]} <= related for related in _RELATED_TEST_NAMES)
            and (name not in _CONTAINER_NAMES or isinstance(self.decode(fields[name]), dict))
        ]
        if rivals:
            raise self.explain_missing("tests", f"The tests could be {names[0]} or {rivals[0]}.")
        return names[0] if names else ""

    def _add_fields(self, value: object) -> None:
        if isinstance(value, dict):
            self.fields = self.fields | _drop_nulls(value)

    def list_names(self, role: str) -> list[str]:
        """Return the path that was given for a role, or else those of its usual names that have a value."""
        if role in self.paths:
            return [path] if (path := self.paths[role]) else []
        return [name for name in USUAL_NAMES[role] if not is_blank(self.fields.get(name))]

    def list_values(self, role: str) -> list[Any]:
        """Return the value for each of ``list_names``."""
        if path := self.paths.get(role):
            return [self._follow(path, role)[-1]]
        return [self.fields[name] for name in self.list_names(role)]

    def get(self, role: str) -> Any:
        """Return the value for a role, or None."""
        return next(itertools.filterfalse(is_blank, self.list_values(role)), None)

    def get_sibling(self, role: str, name: str) -> Any:
        """Return the field with this name beside that of a role, or None."""
        path = self.paths.get(role)
        parent = self._follow(path, role)[-2] if path else None
        return (parent if isinstance(parent, dict) else {}).get(name) or self.fields.get(name)

    def get_text(self, role: str) -> str:
        """Return the string for a role, which is empty if the row has none."""
        return convert(self.get(role) or "", str, role)

    def find_reply(self, *, has_problem: bool) -> tuple[str, Any]:
        """Return the path and the value of the field with one or more replies."""
        if path := self.paths.get("reply"):
            return path, _decode_replies(path, self._follow(path, "reply")[-1])
        names = [name for name in USUAL_NAMES["reply"] if name in self._document]
        names = [name for name in names if self._document[name] is not None] or names[:1]
        if not names:
            raise self.explain_missing("reply", "It has no field with a reply.")
        has_problem = has_problem or not self._document.keys().isdisjoint(USUAL_NAMES["tests"])
        has_rival = "solution" in names and not set(names) <= {"solution", "completion"}
        if has_rival or (has_problem and len(names) > 1):
            raise self.explain_missing("reply", f"The reply could be {' or '.join(names)}.")
        if has_problem and names == ["solution"]:
            raise self.explain_missing("reply", "Its solution could be the problem's, or a reply.")
        return names[0], _decode_replies(names[0], self._document[names[0]])

    def _follow(self, path: str, role: str) -> list[Any]:
        """Return the row, and then the value after each step of a path."""
        values: list[Any] = [self._document]
        for key in [path] if path in self._document else path.split("."):
            values[-1] = self.decode(values[-1])
            try:
                values.append(_select(values[-1], key))
            except LookupError:
                raise self.explain_missing(role, f"It has no field {path}.") from None
        return values

    def explain_missing(self, role: str, message: str) -> MissingField:
        """Return the error for a role whose field is not known."""
        paths = sorted(_list_paths(self._document), key=lambda path: path.count("."))
        listed = ", ".join(paths[:_MAX_LISTED_FIELDS]) or "none"
        return MissingField(f"{message} Its fields are: {listed}. {advise_option(role)}")


def _has_tests(value: object) -> bool:
    match value:
        case [{"output": list()}, *_]:  # a query may be expected to give no rows, or only NULL
            return True
    return not is_blank(value)


def _decode_replies(name: str, value: Any) -> Any:
    """Decode messages or replies that are stored as JSON. But a single reply may happen to be JSON."""
    if not isinstance(value, str):
        return value
    with suppress(ValueError, RecursionError):
        if isinstance(items := json.loads(value), list) and items:
            is_plural = name.endswith(("s", "_list"))
            if all(map(is_message, items)) or (is_plural and all(type(i) is str for i in items)):
                return items
    return value


def _drop_nulls(document: Document) -> Document:
    return {name: value for name, value in document.items() if value is not None}


def _select(value: Any, key: str) -> Any:
    """Return a field, an item of a list, or a field of each item. Raises LookupError."""
    if isinstance(value, dict):
        return value[key]
    if isinstance(value, list):
        is_index = key.removeprefix("-").isdecimal()
        return value[int(key)] if is_index else [_select(item, key) for item in value]
    if value is None:
        return None
    raise KeyError(key)


def _list_paths(value: Any, prefix: str = "") -> Iterator[str]:
    value = decode_text(value)
    if isinstance(value, list) and value:
        value = value[0]
    if isinstance(value, dict) and prefix.count(".") < _MAX_LISTED_DEPTH:
        for name, item in value.items():
            yield f"{prefix}{name}"
            yield from _list_paths(item, f"{prefix}{name}.")
