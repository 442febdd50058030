"""Reads the input validators of a Kattis package, with the inputs that they must accept or reject."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.expectations import special_language
from accord.apps.problems.authoring.packages.model import InputValidator
from accord.apps.problems.authoring.packages.settings import PackageSettings
from accord.client.files.case_directories import list_directory
from accord.client.files.programs import list_files, load_program

_DIRECTORY_NAMES = ("input_validators", "input_format_validators")
_HEADER_SUFFIXES = (".h", ".hpp")
_IGNORED_SUFFIXES = (*_HEADER_SUFFIXES, ".md", ".txt")

Input = tuple[Mapping[str, Any], PackageSettings]
"""A test case, and its settings with those of its group."""


def read_input_validators(
    root: Path, valid: Sequence[Input], invalid: Sequence[Input], notes: list[str]
) -> list[InputValidator]:
    """Return the validators. Raises ValueError.

    Each validator in a language that Accord cannot run adds a warning to ``notes``.
    """
    validators = []
    for directory in (root / name for name in _DIRECTORY_NAMES):
        entries = list_directory(directory)
        headers = {path.name: path for path in entries if path.suffix in _HEADER_SUFFIXES}
        for path in entries:
            files = list_files(path)
            if not files or path.suffix in _IGNORED_SUFFIXES or path.name == "__pycache__":
                continue
            name = f"{directory.name}/{path.name}"
            validators.append(
                InputValidator(
                    name=name,
                    program=_load_validator(path, headers | files, name, notes),
                    valid=[_build_case(*entry, path) for entry in valid],
                    invalid=[_build_case(*entry, path) for entry in invalid],
                )
            )
    return validators


def _load_validator(
    path: Path, files: Mapping[str, Path], name: str, notes: list[str]
) -> dict[str, Any]:
    if special_language(path) in (None, "python"):
        with suppress(ValueError):  # the validator's language is unknown, which the note says
            return load_program(path, files)
    notes.append(
        f"{name} was not run: Accord runs input validators in C, C++, Python 3 and Java. Check the inputs "
        "with verifyproblem or BAPCtools."
    )
    return {}


def _build_case(
    case: Mapping[str, Any], settings: PackageSettings, validator: Path
) -> dict[str, Any]:
    args = [*_find_args(settings, validator), *case.get("args", ())]
    return {
        "name": case["name"],
        "stdin": case["stdin"],
        "args": args,
        "files": case.get("files", {}),
    }


def _find_args(settings: PackageSettings, validator: Path) -> Sequence[str]:
    """Return a validator's arguments, which the settings give for all validators or by name."""
    key = "input_validator_args" if "input_validator_args" in settings else "input_validator_flags"
    if not isinstance(settings.values.get(key), Mapping):
        return settings.words(key)
    by_name = settings.section(key)
    names = (validator.name, validator.stem)
    if "name" in by_name and "flags" in by_name:  # the legacy format
        return by_name.words("flags") if by_name.text("name") in names else ()
    return next((by_name.words(name) for name in names if name in by_name), ())
