"""Included code: a problem's files that are compiled and run with the submissions in one language."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

import msgspec

from accord.core.model.languages import PRESETS, Preset
from accord.core.model.result import Content
from accord.core.model.serialization import constraint
from accord.core.model.spec import Source, Spec

FILE_NAME_PATTERN = r"^[A-Za-z0-9_][A-Za-z0-9_.+-]{0,127}$"
_JAVA_MAIN_CLASS_ARG = "@main.class.txt"

replace = msgspec.structs.replace


class IncludedCode(msgspec.Struct, frozen=True, kw_only=True):
    """Files that are compiled and run with each submission in one language."""

    files: Annotated[Mapping[str, Content], constraint(maxProperties=256)]
    """File contents by relative path. They replace the submission's files of the same name."""
    main: Annotated[str, constraint(maxLength=1024)] = ""
    """The driver: the included file with which the program starts. By default it starts with the
    submission.
    """
    submission_name: Annotated[str | None, constraint(pattern=FILE_NAME_PATTERN)] = None
    """The file name for a submission that has none, so that the driver can import it."""


def include_code(spec: Spec, included: IncludedCode, source_name: str) -> Spec:
    """Return the spec with the included files, and with commands that compile and run them.

    ``source_name`` is the name under which a single source file was submitted, or empty.
    """
    preset = PRESETS[spec.language or ""]
    if _has_fixed_entry(preset) and spec.execute.command == preset.run:
        included = _copy_driver(included, preset.file)
    source = spec.source or Source()
    files = dict(source.files)
    entry = preset.file
    if source.zip is None and list(files) == [preset.file]:
        entry = _submission_name(preset, included, source_name)
        files = {entry: files[preset.file]}
    files |= included.files
    step = spec.execute
    if step.command == preset.run:
        step = replace(step, command=_run_command(preset, included.main, entry))

    compile_step = spec.compile
    if compile_step and preset.compile:
        command = preset.compile_command(None if source.zip else files)
        compile_step = replace(compile_step, command=command)
    elif compile_step:  # a check of the submission's syntax, whose last argument is its file
        compile_step = replace(compile_step, command=(*compile_step.command[:-1], entry))
    return replace(spec, source=replace(source, files=files), compile=compile_step, execute=step)


def _has_fixed_entry(preset: Preset) -> bool:
    """Return whether a language's programs can start only from its default file, such as main.hs."""
    if preset.name == "rust":  # its command for several files also starts from main.rs
        return True
    return not preset.compile_all and preset.file not in preset.run


def _copy_driver(included: IncludedCode, entry: str) -> IncludedCode:
    """Return the included code with a copy of its driver named ``entry``, unless it has that name."""
    if not included.main or included.main.rpartition("/")[2] == entry:
        return included
    return replace(included, files={**included.files, entry: included.files[included.main]})


def _submission_name(preset: Preset, included: IncludedCode, source_name: str) -> str:
    """Return the file name for a single-file submission: the first candidate that no included file
    has.

    The name under which the file was submitted is preferred.
    """
    names = [source_name, included.submission_name, preset.file]
    if _has_fixed_entry(preset) and preset.file not in included.files:
        names = [preset.file]
    free_names = (name for name in names if name and name not in included.files)
    return next(free_names, f"submission{preset.suffixes[0]}")


def _run_command(preset: Preset, main: str, entry: str) -> tuple[str, ...]:
    """Return the language's run command, starting from the driver ``main`` or else the submission's
    ``entry``.
    """
    replacements = {preset.file: main or entry}
    if main and "/" not in main:  # otherwise the compile step finds the class, with its package
        replacements[_JAVA_MAIN_CLASS_ARG] = main.removesuffix(".java")
    return tuple(replacements.get(arg, arg) for arg in preset.run)
