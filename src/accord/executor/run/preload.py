"""Chooses the modules that the fork server imports once, so that programs need not."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable

from accord.core.grading.function_tests import has_function_tests
from accord.core.model.limits import MIB
from accord.core.model.result import Content, StepResult
from accord.core.model.spec import Spec
from accord.core.scheduling.executor import toolchain_language
from accord.ports.sandbox import Preload
from accord.sandbox.guest.unzip import MAX_TEXT_BYTES

USUAL_MODULES = (
    *("bisect", "collections", "collections.abc", "copy", "functools", "heapq", "itertools"),
    *("math", "operator", "random", "re", "string", "threading", "typing"),
    # Since Python 3.13, ``from typing import *`` loads these on demand. A missing one is skipped.
    *("annotationlib", "contextlib"),
)
_RARER_MODULES = (
    *("array", "dataclasses", "datetime", "decimal", "enum", "fractions", "json", "queue"),
    *("signal", "statistics", "_pickle"),
)
ALL_MODULES = USUAL_MODULES + _RARER_MODULES
"""What solutions to contest problems and the grader's own files import.

Each cached module slows every fork a little, but each selection needs its own sandbox. So there are two.
"""
TESTER_PRELOAD = Preload(
    imported=("accord_tester", "accord_isolation.resident"), cached=USUAL_MODULES
)
_MAX_SAVED_BYTES = 8 * MIB
"""An upper bound on how much preloading lowers the reported memory of one process."""
_MIN_MEMORY_BYTES = 32 * MIB
"""Below this memory limit, many test cases would come so close to it that they ran twice."""
_MAX_SINGLE_RUN_SECONDS = 60.0
"""With a higher wall limit, repeating a run could cost far more than the milliseconds that are saved."""
_MIN_CASES_FOR_NUMPY = 3
_IMPORT_LINE_PATTERN = re.compile(rb"^.*import.*", re.MULTILINE)
_NUMPY_IMPORT_PATTERN = re.compile(rb"^[ \t]*(?:import|from)[ \t]+numpy\b", re.MULTILINE)
"""Matches an import of numpy. It never matches across lines, which would take hours on a program
full of empty lines.
"""
_NUMPY_DEPENDENCIES = sys.stdlib_module_names | {"numpy"}


def can_preload(spec: Spec) -> bool:
    """Return whether a task's program may inherit work that was done before it started."""
    is_python = has_function_tests(spec) or toolchain_language(spec.language or "") == "python"
    return is_python and spec.execute.limits.memory >= _MIN_MEMORY_BYTES


def choose_preload(spec: Spec, read: Callable[[Content], Iterable[bytes]]) -> Preload:
    """Return the modules for a task's program. ``read`` returns the bytes of a content."""
    if not can_preload(spec):
        return Preload()
    is_function_test = has_function_tests(spec)
    if not spec.cases or (len(spec.cases) == 1 and not is_function_test):
        return _choose_for_single_run(spec, read)

    # A test without isolation runs in the program's sandbox.
    imported: tuple[str, ...] = ("accord_program", "accord_tester") if is_function_test else ()
    lines = _read_import_lines(spec, read)
    if lines is None:
        return Preload(imported=imported, cached=ALL_MODULES)
    is_worth_numpy = is_function_test or len(spec.cases) >= _MIN_CASES_FOR_NUMPY
    if is_worth_numpy and _NUMPY_IMPORT_PATTERN.search(lines) and not _may_shadow_numpy(spec):
        return Preload(imported=(*imported, "numpy"), cached=ALL_MODULES)
    cached = ALL_MODULES if spec.environment else _select_modules(lines)
    return Preload(imported=imported, cached=cached or (USUAL_MODULES if is_function_test else ()))


def _choose_for_single_run(spec: Spec, read: Callable[[Content], Iterable[bytes]]) -> Preload:
    # A run that comes close to its memory limit is repeated, which must be cheap and go unnoticed.
    limits = (spec.cases and spec.cases[0].limits) or spec.execute.limits
    is_observed = spec.live_input or spec.network or spec.interactor
    if is_observed or limits.wall > _MAX_SINGLE_RUN_SECONDS:
        return Preload()

    cached = _select_modules(_read_import_lines(spec, read) or b"")
    return Preload(cached=cached, is_optional=bool(cached))


def _select_modules(import_lines: bytes) -> tuple[str, ...]:
    """Return the smallest selection that has the modules which these lines name."""
    words = set(re.findall(r"\w+", import_lines.decode("latin-1")))
    if not words.isdisjoint(_RARER_MODULES):
        return ALL_MODULES
    return () if words.isdisjoint(USUAL_MODULES) else USUAL_MODULES


def may_owe_success_to_preload(step: StepResult, memory_limit: int) -> bool:
    """Return whether a program that kept its limits might exceed its memory limit without preloading."""
    saved_bytes = _MAX_SAVED_BYTES * max(1, step.processes)
    return step.limit is None and step.peak_memory + saved_bytes > memory_limit


def _read_import_lines(spec: Spec, read: Callable[[Content], Iterable[bytes]]) -> bytes | None:
    """Return the program's lines that may import something, or None if its code is not at hand."""
    if spec.source is None or spec.source.zip or spec.compile:
        return None
    modules = [content for path, content in spec.source.files.items() if path.endswith(".py")]
    if sum(content.size for content in modules) > MAX_TEXT_BYTES:
        return None
    code = b"\n".join(b"".join(read(content)) for content in modules)
    return b"\n".join(_IMPORT_LINE_PATTERN.findall(code))


def _may_shadow_numpy(spec: Spec) -> bool:
    """Return whether the task may have its own copy of a module that numpy uses.

    A process can load numpy only once, so unlike a cached module it has no fallback.
    """
    paths = {path for case in spec.cases for path in case.files}
    paths.update(spec.read_only_files)
    paths.update(spec.source.files if spec.source else ())
    names = {re.split(r"[./]", path)[0] for path in paths}
    return spec.environment is not None or not names.isdisjoint(_NUMPY_DEPENDENCIES)
