"""Loads a checker or another program from a file or directory, as the API accepts it."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.client.files.links import is_hidden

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
    "d": (".d",),
    "dart": (".dart",),
    "dotnet": (".cs",),
    "elixir": (".exs", ".ex"),
    "erlang": (".erl",),
    "fortran": (".f90", ".f95", ".f03", ".f08"),
    "fsharp": (".fs",),
    "haskell": (".hs",),
    "julia": (".jl",),
    "lisp": (".lisp", ".cl"),
    "nim": (".nim",),
    "ocaml": (".ml",),
    "pascal": (".pas", ".pp"),
    "r": (".R", ".r"),
    "racket": (".rkt",),
    "scala": (".scala",),
    "sql": (".sql",),
    "verilog": (".sv", ".v"),
    "visualbasic": (".vb",),
    "zig": (".zig",),
}
"""The suffixes of source files in a problem package, for each built-in language, the common ones first.

Packages are also read in a sandbox, where the languages' definitions are not available.
"""
CHECKER_LANGUAGE_BY_SUFFIX = {
    suffix: language
    for language in ("c", "cpp", "python", "java")
    for suffix in SUFFIXES_BY_LANGUAGE[language]
}
_KATTIS_TESTLIB_PATTERN = re.compile(rb"OK_EXIT_CODE\s+42")
"""Identifies a testlib.h that uses the Kattis exit codes."""
_MAX_SEARCHED_BYTES = 16 << 10
"""How much of the start of a source file is searched for a test framework."""
_TEST_PATTERN = re.compile(
    rb"^[ \t]*(?:import[ \t][^\n#]{0,200}|from[ \t]+)\b(?:pytest|unittest|doctest)\b|^def test_"
    rb"|\borg\.(?:junit|testng)\b|node:test|gtest/gtest\.h|catch2/|(?:catch|doctest)\.h",
    re.MULTILINE,
)
_MAIN_FILE_STEMS = ("__main__", "main")


def has_unit_tests(source: bytes) -> bool:
    """Return whether source code uses a well-known test framework."""
    return _TEST_PATTERN.search(source, endpos=_MAX_SEARCHED_BYTES) is not None


def is_source_file(name: str) -> bool:
    """Return whether a file name has the suffix of a known language."""
    return any(map(name.endswith, SUFFIXES_BY_LANGUAGE.values()))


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
