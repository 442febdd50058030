"""Loads the programs of a problem package: checkers, interactors, graders and included code."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.client.case_directories import list_directory
from accord.client.links import is_hidden
from accord.client.problems.model import ExampleSubmission

SUFFIXES_BY_LANGUAGE: Mapping[str, tuple[str, ...]] = {
    "c": (".c",),
    "cpp": (".cc", ".cpp", ".cxx", ".c++", ".C"),
    "python": (".py", ".py3"),
    "java": (".java",),
    "kotlin": (".kt",),
    "csharp": (".cs",),
    "go": (".go",),
    "rust": (".rs",),
    "javascript": (".js",),
    "typescript": (".ts",),
    "ruby": (".rb",),
    "php": (".php",),
    "lua": (".lua",),
    "perl": (".pm", ".pl"),
    "bash": (".sh",),
}
"""The languages of the Kattis package format that Accord has, under Accord's names."""
CHECKER_LANGUAGE_BY_SUFFIX = {
    suffix: language
    for language in ("c", "cpp", "python", "java")
    for suffix in SUFFIXES_BY_LANGUAGE[language]
}
_RENAMED_LANGUAGES = {"python3": "python"}
_KATTIS_TESTLIB_PATTERN = re.compile(rb"OK_EXIT_CODE\s+42")
"""Identifies a testlib.h that uses the Kattis exit codes."""
_MAIN_FUNCTION_PATTERN = re.compile(rb"\b(?:int|signed|void|func?|fn)\s+[mM]ain\s*\(")
_MAIN_FILE_STEMS = ("__main__", "main")
_COMPILED_LANGUAGES = ("c", "cpp", "java", "kotlin", "csharp", "go", "rust")


def accord_language(code: str) -> str:
    """Return Accord's name for a language code of the package format."""
    return _RENAMED_LANGUAGES.get(code, code)


def list_files(path: Path) -> dict[str, Path]:
    """Return a single file, or all files under a directory except hidden ones, by relative path."""
    if not path.is_dir():
        return {path.name: path}
    entries = {file.relative_to(path): file for file in sorted(path.rglob("*"))}
    return {
        n.as_posix(): file for n, file in entries.items() if file.is_file() and not is_hidden(n)
    }


def find_main_file(names: Sequence[str]) -> str:
    """Return the source file whose name marks it as the entry point, or an empty string."""
    matches = (n for stem in _MAIN_FILE_STEMS for n in names if Path(n).stem.lower() == stem)
    return next(matches, "")


def find_program(root: Path, *names: str) -> Path | None:
    """Return the first file or directory with one of these names, or None.

    A name that ends in s is a directory of programs. Raises ValueError if it holds several.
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
    # Its headers may lie beside it.
    return path if programs[0].is_file() and any(path.glob("*.h")) else programs[0]


def _is_program(path: Path) -> bool:
    if path.is_dir():
        return path.name != "__pycache__"
    return path.suffix in CHECKER_LANGUAGE_BY_SUFFIX


def load_program(path: Path, files: Mapping[str, Path] | None = None) -> dict[str, Any]:
    """Load a file or directory as an API program, detecting its language. Raises ValueError.

    ``files`` replaces the files at ``path``.
    """
    files = dict(files or list_files(path))
    sources = [name for name in files if Path(name).suffix in CHECKER_LANGUAGE_BY_SUFFIX]
    languages = {CHECKER_LANGUAGE_BY_SUFFIX[Path(name).suffix] for name in sources}
    program: dict[str, Any] = {"source": {"files": files}}
    if "run" in files or "build" in files:
        program["execute"] = {"command": 'chmod +x run && exec ./run "$@"'}
        if "build" in files:
            program["compile"] = {"command": "chmod +x build && ./build"}
    elif len(languages) != 1:
        raise ValueError(f"{path}: the language is unknown. Use C, C++, Python or Java.")
    else:
        program["language"] = languages.pop()
    if program.get("language") == "python":
        entry = find_main_file(sources) or min(sources, key=lambda name: ("__init__" in name, name))
        program["execute"] = {"command": ["python3", entry]}
    return program


def load_checker(path: Path, *, packaged: bool = False) -> dict[str, Any]:
    """Load a checker or interactor as an API program, detecting its protocol and language."""
    files = list_files(path)
    protocol = {"protocol": "kattis"} if packaged else {}
    sources = [file for file in files.values() if file.suffix in CHECKER_LANGUAGE_BY_SUFFIX]
    if any(b'"testlib.h"' in file.read_bytes() for file in sources):
        testlib = files.setdefault("testlib.h", path.with_name("testlib.h"))
        if not testlib.is_file():
            raise ValueError(f"{path} needs testlib.h. Put it in the same directory.")
        if not _KATTIS_TESTLIB_PATTERN.search(testlib.read_bytes()):
            protocol = {"protocol": "testlib"}
    return load_program(path, files) | protocol


def load_included_code(
    root: Path, examples: Sequence[ExampleSubmission], notes: list[str]
) -> dict[str, Any]:
    """Return the problem's fields for the directory ``include``, and add warnings to ``notes``."""
    fields: dict[str, Any] = {"include": {}}
    for directory in filter(Path.is_dir, list_directory(root / "include")):
        language, files = accord_language(directory.name), list_files(directory)
        if language == "default":
            fields["files"] = files
        elif language not in SUFFIXES_BY_LANGUAGE:
            notes.append(f"include/{directory.name} has no effect: Accord lacks this language.")
        elif files:
            fields["include"][language] = describe_included_code(language, files, examples)
    return fields


def describe_included_code(
    language: str, files: Mapping[str, Path], examples: Sequence[ExampleSubmission]
) -> dict[str, Any]:
    """Return one entry of the problem's ``include``, with the driver and the name that it imports."""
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
