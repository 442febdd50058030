"""Finds the programs of a problem package, and loads the code that it adds to each submission."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.model import ExampleSubmission
from accord.client.files.case_directories import list_directory
from accord.client.files.programs import (
    CHECKER_LANGUAGE_BY_SUFFIX,
    SUFFIXES_BY_LANGUAGE,
    find_main_file,
    list_files,
)

_RENAMED_LANGUAGES = {"python3": "python"}
_MAIN_FUNCTION_PATTERN = re.compile(rb"\b(?:int|signed|void|func?|fn)\s+[mM]ain\s*\(")
_COMPILED_LANGUAGES = ("c", "cpp", "java", "kotlin", "csharp", "go", "rust")


def accord_language(code: str) -> str:
    """Return Accord's name for a language code of the package format."""
    return _RENAMED_LANGUAGES.get(code, code)


def find_program(root: Path, *names: str) -> Path | None:
    """Return the first file or directory with one of these names, or None.

    A plural name, such as ``graders``, is a directory that contains the program. Raises ValueError
    unless it contains exactly one.
    """
    candidates = (
        root / f"{name}{suffix}" for name in names for suffix in ("", *CHECKER_LANGUAGE_BY_SUFFIX)
    )
    path = next((entry for entry in candidates if entry.is_file() or list_directory(entry)), None)
    if path is None or not path.name.endswith("s"):
        return path
    programs = [entry for entry in list_directory(path) if _is_program(entry)]
    if len(programs) != 1:
        raise ValueError(f"{path} must hold one program, not {len(programs)}.")
    # The program's headers may lie beside it.
    return path if programs[0].is_file() and any(path.glob("*.h")) else programs[0]


def _is_program(path: Path) -> bool:
    if path.is_dir():
        return path.name != "__pycache__"
    return path.suffix in CHECKER_LANGUAGE_BY_SUFFIX


def load_included_code(
    root: Path, examples: Sequence[ExampleSubmission], notes: list[str]
) -> dict[str, Any]:
    """Return the problem's fields for the directory ``include``, and add warnings to ``notes``."""
    fields: dict[str, Any] = {"include": {}}
    for directory in filter(Path.is_dir, list_directory(root / "include")):
        language = accord_language(directory.name)
        files = list_files(directory)
        if language == "default":
            fields["files"] = files
        elif language not in SUFFIXES_BY_LANGUAGE:
            notes.append(f"include/{directory.name} has no effect: this language is not built in.")
        elif files:
            fields["include"][language] = describe_included_code(language, files, examples)
    return fields


def describe_included_code(
    language: str, files: Mapping[str, Path], examples: Sequence[ExampleSubmission]
) -> dict[str, Any]:
    """Return one entry of the problem's ``include``, with the driver and the name that it imports.

    The driver is an included file that starts in place of the submission's main file.
    """
    suffixes = SUFFIXES_BY_LANGUAGE[language]
    texts = {name: path.read_bytes() for name, path in files.items() if path.suffix in suffixes}
    names = [
        example.path.name
        for example in examples
        if example.path.suffix in suffixes and example.path.name not in files
    ]
    imports = [(file, name) for name in names for file in _files_that_import(name, texts)]
    if language in _COMPILED_LANGUAGES:
        drivers = [name for name, text in texts.items() if _MAIN_FUNCTION_PATTERN.search(text)]
        main = find_main_file(drivers) or next(iter(drivers), "")
    else:
        main = find_main_file(list(texts)) or next((file for file, _ in imports), "")
    code: dict[str, Any] = {"files": files, "main": main}
    return code | ({"submission_name": imports[0][1]} if imports else {})


def _files_that_import(name: str, texts: Mapping[str, bytes]) -> Iterator[str]:
    stem = re.escape(Path(name).stem.encode(errors="replace"))
    keyword = rb"\b(?:import|from|mod|require|require_relative|require_once|include|source)\b"
    pattern = re.compile(keyword + rb"[^\n]{0,80}?\b" + stem + rb"\b(?!\.h)")
    return (file for file, text in texts.items() if pattern.search(text))
