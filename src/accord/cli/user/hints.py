"""Advice for a program that failed because the sandbox lacks something that it has outside.

The advice comes from the program's error messages, which are untrusted. They only choose which local
names are looked up: no file is read or sent.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from accord.client.specs import path_in_sandbox

_MAX_SCANNED_CHARS = 8192
_MISSING_FILE_PATTERN = re.compile(
    r"no such file|no module named|not found|cannot (find|load|open)|can't (locate|open)|"
    r"failed (opening|to open)|NoSuchFile|FileNotFound|symbol: +(class|variable)",
    re.IGNORECASE,
)
_MISSING_FUNCTION_PATTERN = re.compile(r"undefined reference to|undefined: \w")
_QUOTED_NAME_PATTERN = re.compile(r"""(?<!\w)['"`]([^'"`]{1,200})['"`]""")
_BARE_NAME_PATTERN = re.compile(r"[\w./-]{1,200}")
_PYTHON_MODULE_PATTERN = re.compile(r"No module named '(\w{1,80})'")
_OTHER_PACKAGE_PATTERN = re.compile(
    r"(?:Cannot find (?:module|package) '|cannot load such file -- |there is no package called .)"
    r"(@?\w[\w/-]{0,80})"
)
_END_OF_INPUT_PATTERN = re.compile(
    r"EOFError: EOF when reading|end of file reached|NoSuchElementException[^$]{0,200}Scanner"
)
_SANDBOX_DIRECTORY = "/box/"


def suggest_fix(
    errors: str, program: Path | None, sent: Sequence[Path], *, has_input: bool
) -> str | None:
    """Return a line of advice for a program that failed with these error messages, or None.

    ``program`` is its file or directory, if it has one. ``sent`` are the paths given with ``--file``.
    """
    if len(errors) > 2 * _MAX_SCANNED_CHARS:  # compilers name the cause first, interpreters last
        errors = f"{errors[:_MAX_SCANNED_CHARS]}\n{errors[-_MAX_SCANNED_CHARS:]}"

    if not has_input and _END_OF_INPUT_PATTERN.search(errors):
        return (
            "the program got no input, as it cannot read from the terminal. Pipe the input in, "
            "give a file with --stdin FILE, or type it first with --stdin -"
        )
    if advice := _suggest_files(errors, program, sent):
        return advice

    if module := _PYTHON_MODULE_PATTERN.search(errors):
        return (
            f"the sandbox has no module {module[1]}. With a server running, install its package: "
            "accord env create NAME PACKAGE. Then add --environment NAME"
        )
    if package := _OTHER_PACKAGE_PATTERN.search(errors):
        return (
            f"the sandbox has no package {package[1]}. With a server running, add an image that has "
            "it: accord env create NAME --image IMAGE. Then add --environment NAME"
        )
    return None


def _suggest_files(errors: str, program: Path | None, sent: Sequence[Path]) -> str | None:
    is_single_file = program is not None and not program.is_dir() and program.suffix != ".zip"
    source = program if is_single_file else None
    uploaded = [path.absolute() for path in (program, *sent) if path is not None]
    for path in _list_candidates(errors, source):
        is_uploaded = any(path.absolute().is_relative_to(root) for root in uploaded)
        if is_uploaded or not os.path.exists(path):  # noqa: PTH110  # never raises
            continue
        if source and path.is_relative_to(source.parent) and _needs_directory(path, source):
            return (
                f"only {source} is in the sandbox, not {path}. To send all files, run their "
                f"directory: accord run {shlex.quote(str(source.parent))}"
            )
        rename = f", and open it as {path_in_sandbox(path)}" if path.is_absolute() else ""
        return f"{path} is not in the sandbox. Add --file {shlex.quote(str(path))}{rename}"
    return None


def _needs_directory(path: Path, source: Path) -> bool:
    """Return whether ``--file`` would not put ``path`` beside the source, or not get it compiled."""
    is_compiled = path.suffix == source.suffix and path.suffix in (".c", ".cc", ".cpp", ".go")
    return is_compiled or source.parent != Path()


def _list_candidates(errors: str, source: Path | None) -> Iterator[Path]:
    """Yield the local paths that the error messages may mean. Most do not exist."""
    if source and _MISSING_FUNCTION_PATTERN.search(errors):
        yield from sorted(source.parent.glob(f"*{source.suffix}"))
    for line in filter(_MISSING_FILE_PATTERN.search, errors.splitlines()):
        for name in _QUOTED_NAME_PATTERN.findall(line) or _BARE_NAME_PATTERN.findall(line):
            path = Path(name.removeprefix(_SANDBOX_DIRECTORY))
            is_program = path.stem.lower() == "main"  # its name in the sandbox
            if is_program or ".." in path.parts or not path.name:
                continue
            if path.is_absolute():
                # Others, such as the compiler's path, are in the sandbox too.
                if path.is_relative_to(Path.cwd()) and Path.cwd().name:
                    yield path
                continue
            if source:
                yield source.parent / path
                yield source.parent / f"{path}{source.suffix}"
            yield path
