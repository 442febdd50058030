"""Reads the checker of a problem that has several right answers. The field's name decides its protocol."""

from __future__ import annotations

import re
from pathlib import Path

from accord.client.files.programs import load_checker
from accord.grader import python_source
from accord.grader.errors import DataError
from accord.grader.formats.encodings import MAX_PARSED_CHARS, convert
from accord.grader.formats.sources import ProblemSource
from accord.grader.guest.checker_adapter import CHECKER_PATH
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.kinds.base import build_cpp_step, read_guest_file, read_language

SANDBOXFUSION_CPP_STANDARD = "c++17"
"""ScaleBox is built on SandboxFusion, and compiles as that does."""
_FILE_NAME_PATTERN = re.compile(r"[\w./\\-]{1,200}")
_TESTLIB_HEADER = "testlib.h"
_TESTLIB_INCLUDE_PATTERN = re.compile(r'^[ \t]*#[ \t]*include[ \t]*"testlib\.h"', re.MULTILINE)
_PUBLISHED_LIMITS = {"wall": 10.0}
"""Both open-r1 and ScaleBox give a checker this much time."""
_SCALEBOX_CPP_SCRIPT = """\
mv "$1" stdin.txt && mv "$2" answer.txt && mv "$3" stdout.txt || exit 3
./main >/dev/null && exit 0
if (($? > 128)); then echo "The checker has crashed on the output."; exit 2; fi
echo "The checker rejects the output."; exit 1
"""
"""Does for C++ what ``guest/checker_adapter.py`` does for Python."""
_DIRECTORY_OPTION = "with --checkers, or in Python with checkers="


def read_checker(source: ProblemSource) -> Fields | None:
    """Return a task's field ``expected`` if the row has a checker. Raises DataError."""
    row = source.row
    if (value := row.get("checker")) is None:
        return None

    name = row.list_names("checker")[0].rpartition(".")[2]
    if name == "generated_checker":
        return _adapt(convert(value, str, name), "open-r1", source.store)
    if name == "special_judge_program":
        return _read_special_judge(convert(value, str, name), source)

    if isinstance(value := row.decode(value), dict):
        return {key: item for key, item in value.items() if item is not None}

    text = convert(value, str, name)
    if _FILE_NAME_PATTERN.fullmatch(text):
        return _load_named_checker(text, source)
    if _TESTLIB_INCLUDE_PATTERN.search(text):
        return _read_testlib_checker(text, source)

    if len(text) <= MAX_PARSED_CHARS and (error := python_source.find_syntax_error(text)):
        raise DataError(
            f"Its checker is neither a testlib checker nor valid Python: {error}. Save it as a file, "
            f"put the file's name into the row, and give its directory {_DIRECTORY_OPTION}."
        )
    return _adapt(text, "accord", source.store)


def build_checker(language: str, files: dict[str, str | bytes], store: ContentStore) -> Fields:
    """Return a task's field ``expected``, for a checker with these files."""
    contents = {path: store.add_shared(data) for path, data in files.items()}
    return {"type": "program", "language": language, "source": {"files": contents}}


def _adapt(code: str | bytes, protocol: str, store: ContentStore) -> Fields:
    files = {"main.py": read_guest_file("checker_adapter.py"), CHECKER_PATH: code}
    limits = {} if protocol == "accord" else _PUBLISHED_LIMITS
    execute = {"args": [protocol], "limits": limits}
    return build_checker("python", files, store) | {"execute": execute}


def _read_special_judge(code: str, source: ProblemSource) -> Fields:
    name = source.row.get_sibling("checker", "special_judge_language") or ""
    language = read_language(convert(name, str, "special_judge_language"))
    if language == "python":
        return _adapt(code, "scalebox", source.store)
    if language != "cpp":
        raise DataError(f"Its special_judge_language is {language}. Use python or cpp.")
    execute = {"command": _SCALEBOX_CPP_SCRIPT, "limits": _PUBLISHED_LIMITS}
    steps = {"compile": build_cpp_step(SANDBOXFUSION_CPP_STANDARD), "execute": execute}
    return build_checker(language, {"main.cpp": code}, source.store) | steps


def _read_testlib_checker(code: str, source: ProblemSource) -> Fields:
    """Read a checker such as those of Code-Contests-Plus."""
    directory = source.options.checkers
    if directory is None or not (header := directory / _TESTLIB_HEADER).is_file():
        raise DataError(
            f"Its checker needs {_TESTLIB_HEADER}. Get that from testlib, and give its directory "
            f"{_DIRECTORY_OPTION}."
        )
    files: dict[str, str | bytes] = {"main.cpp": code, _TESTLIB_HEADER: header.read_bytes()}
    return build_checker("cpp", files, source.store) | {"protocol": "testlib"}


def _load_named_checker(name: str, source: ProblemSource) -> Fields:
    if (directory := source.options.checkers) is None:
        raise DataError(
            f"It names the checker {name}. Give the directory that has it {_DIRECTORY_OPTION}."
        )
    path = _find_checker(name, directory)
    if path.suffix == ".py" and path.is_file():
        return _adapt(path.read_bytes(), "accord", source.store)
    try:
        checker = load_checker(path)
    except ValueError as error:
        raise DataError(str(error)) from error
    files = checker["source"]["files"].items()
    contents = {relative: source.store.add_shared(file.read_bytes()) for relative, file in files}
    return {"type": "program", **checker, "source": {"files": contents}}


def _find_checker(name: str, directory: Path) -> Path:
    # A data set must not be able to upload any other file of this machine.
    if name not in (path.name for path in directory.iterdir()):
        raise DataError(f"Its checker {name} is not in {directory}.")
    return directory / name
