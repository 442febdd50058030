"""Isolates a new task's function tests by default, and refuses those that cannot be isolated.

A request has no reference solution, so only a test's source shows what it needs. That is untrusted, and is
read only within fixed bounds. A test beyond them is isolated without an interface.
"""

from __future__ import annotations

import ast
import builtins
import collections
import functools
import math
import typing
import warnings
from collections.abc import Callable, Collection, Iterable

import msgspec

from accord.core.grading.function_tests import (
    HELPERS_PATH,
    PYTHON_COMMAND,
    has_function_tests,
)
from accord.core.grading.program_usage import (
    OPERATOR_OBSTACLE,
    PASSED_FUNCTION_OBSTACLE,
    ProgramUsage,
)
from accord.core.grading.syntax_trees import is_cheap_to_parse, list_nodes, list_read_names
from accord.core.model.errors import Invalid
from accord.core.model.result import MAX_TEST_NAMES, Content
from accord.core.model.spec import Case, Source, Submission

replace = msgspec.structs.replace

_MAX_TEST_BYTES = 100_000
_MAX_TASK_BYTES = 500_000
"""No more of a task's tests is read."""
_MAX_TREE_DEPTH = 60
"""Some searches take time in proportion to the size of a tree times its depth."""
_MAX_CACHED_TESTS = 128
"""A trainer sends each test with several programs."""
_MAX_QUOTED_CHARS = 200
_STAR_NAMES = {"collections": collections.__all__, "math": dir(math), "typing": typing.__all__}
"""What ``import *`` binds. A request must not make the gateway import any other module."""
_FORBIDDEN_CALLS = frozenset(("eval", "exec"))


class TestContext(msgspec.Struct, frozen=True, kw_only=True):
    """What a task gives to each of its tests."""

    entry_points: tuple[str, ...] = ()
    modules: tuple[str, ...] = ("main",)
    helpers: bytes = b""
    files: tuple[str, ...] = ()
    """The paths of the files that the tests have, and that the program cannot change."""


class TestNeeds(msgspec.Struct, frozen=True, kw_only=True):
    """What a test's source shows."""

    entry_points: tuple[str, ...] = ()
    interface: tuple[str, ...] = ()
    write_back: bool = False
    obstacle: str = ""
    """Why the test cannot be isolated, or empty."""
    is_certain: bool = False
    """False if the obstacle may be harmless, such as a seed for the test's own random inputs."""

    def check(self, *, is_requested: bool, option: str, field: str) -> None:
        """Raise Invalid for ``field`` if there is an obstacle. ``option`` is the path of ``isolated``.

        If isolation ``is_requested``, the user vouches for what may be harmless.
        """
        if not self.obstacle or (is_requested and not self.is_certain):
            return
        advice = "" if self.is_certain else " If it works in isolation, set that to true."
        raise Invalid(describe_refusal(self.obstacle, option) + advice, field=field)


def describe_refusal(obstacle: str, option: str) -> str:
    """Return the message for a test that cannot be isolated. ``option`` is the path of ``isolated``."""
    return (
        f"The test cannot be isolated. {obstacle} To run it in the program's process, where the "
        f"program can cheat, set {option} to false."
    )


def isolate_tests(submission: Submission, read: Callable[[Content], Iterable[bytes]]) -> Submission:
    """Return the task with isolated function tests, unless it says otherwise.

    ``read`` yields the bytes of a content. Raises Invalid if a test cannot be isolated.
    """
    tester = submission.interactor
    if tester is None or not has_function_tests(submission):
        return submission
    if tester.isolated is False or tester.reference:
        return submission

    is_requested = bool(tester.isolated or tester.require_isolation)
    files = (tester.source or Source()).files
    read_source = _SourceReader(read).read

    def prepare(number: int, case: Case) -> Case:
        if case.unisolated or case.interface is not None:  # the user has decided
            return case

        context = TestContext(
            entry_points=tester.entry_points,
            modules=tester.modules or ("main",),
            helpers=read_source(files.get(HELPERS_PATH)),
            files=(*files, *submission.checker_files, *submission.read_only_files),
        )
        needs = find_needs(read_source(case.test or files.get(PYTHON_COMMAND[1])), context)
        field = f"cases.{number}.test" if case.test else "interactor.source"
        needs.check(is_requested=is_requested, option="interactor.isolated", field=field)

        if is_requested:
            return case
        write_back = (needs.write_back or None) if case.write_back is None else case.write_back
        return replace(case, interface=needs.interface or None, write_back=write_back)

    cases = tuple(prepare(number, case) for number, case in enumerate(submission.cases))
    if not (cases or submission.case_pack):
        prepare(0, Case())  # the tester's main.py is the only test
    return replace(submission, interactor=replace(tester, isolated=True), cases=cases)


class _SourceReader:
    """Reads each file of a task's tests once, within the bounds."""

    def __init__(self, read: Callable[[Content], Iterable[bytes]]) -> None:
        self._read = read
        self._sources: dict[str, bytes] = {}
        self._remaining_bytes = _MAX_TASK_BYTES

    def read(self, content: Content | None) -> bytes:
        """Return a file's bytes, or none if it is missing or too large.

        A file counts each time, because it may be searched each time.
        """
        if content is None or content.size > min(_MAX_TEST_BYTES, self._remaining_bytes):
            return b""
        self._remaining_bytes -= content.size
        if content.digest not in self._sources:
            self._sources[content.digest] = b"".join(self._read(content))
        return self._sources[content.digest]


def find_needs(test: bytes, context: TestContext) -> TestNeeds:
    r"""Return what a test needs. That is nothing if it does not compile, or is too large to read.

    >>> find_needs(b"stack = Stack()\nstack.push(1)", TestContext()).interface
    ('push',)
    >>> find_needs(b"assert apply(lambda x: x, 1) == 1", TestContext()).obstacle
    'The test passes a function to the program.'
    >>> find_needs(b"math.isqrt = None; root(4)", TestContext()).obstacle
    'The test assigns to math.isqrt.'
    """
    if not test or len(test) > _MAX_TEST_BYTES:
        return TestNeeds()
    return _find_needs(test, context)


@functools.lru_cache(maxsize=_MAX_CACHED_TESTS)
def _find_needs(test: bytes, context: TestContext) -> TestNeeds:
    tree = _parse(test)
    declared = set(filter(None, context.entry_points))
    undefined = _list_undefined_names(tree, _parse(context.helpers), context.modules)
    entry_points = declared or undefined | _list_imported_names(tree, context.modules)
    usage = ProgramUsage(tree, entry_points)

    needs = TestNeeds(
        entry_points=tuple(sorted(entry_points)),
        interface=tuple(sorted(usage.members))[:MAX_TEST_NAMES],
        write_back=usage.expects_changes(),
    )
    calls = usage.list_unisolated_calls(context.files)
    if usage.passes_function():
        return replace(needs, obstacle=PASSED_FUNCTION_OBSTACLE, is_certain=True)
    if calls:
        forbidden = calls & _FORBIDDEN_CALLS
        obstacle = f"The test uses {min(forbidden or calls)}."
        return replace(needs, obstacle=obstacle, is_certain=bool(forbidden))
    if use := _find_module_use(tree, context.modules):
        return replace(needs, obstacle=use)
    if unknown := undefined - entry_points:
        names = ", ".join(sorted(unknown))[:_MAX_QUOTED_CHARS]
        obstacle = f"The test uses {names}, which it does not define, and which is no entry point."
        return replace(needs, obstacle=obstacle)
    return replace(needs, obstacle=OPERATOR_OBSTACLE) if usage.applies_operator() else needs


def _find_module_use(test: ast.Module, program_modules: Collection[str]) -> str:
    # The tester's code is slow to import, and accord run imports this module for every program.
    from accord.sandbox.guest.runtime.accord_isolation import module_use, script

    uses = module_use.find_module_uses(test, program_modules, script.USUAL_MODULES)
    return uses[min(uses)][:_MAX_QUOTED_CHARS] if uses else ""


def _parse(source: bytes) -> ast.Module:
    """Return the tree of some code, which is empty if the code is invalid or beyond the bounds."""
    empty = ast.Module([], [])
    text = source.decode(errors="replace").removeprefix("\ufeff")
    if not is_cheap_to_parse(text):
        return empty
    try:
        with warnings.catch_warnings(action="ignore"):  # such as for an invalid escape sequence
            tree = ast.parse(text)
    except (SyntaxError, ValueError, RecursionError, MemoryError):  # the tester reports it
        return empty

    level: list[ast.AST] = [tree]
    for _ in range(_MAX_TREE_DEPTH):
        level = [child for node in level for child in ast.iter_child_nodes(node)]
    return empty if level else tree


def _list_undefined_names(
    test: ast.Module, helpers: ast.Module, program_modules: Collection[str]
) -> set[str]:
    """Return the names that a test can get only from the program. There are none if that is unknown."""
    # The tester's code is slow to import, and accord run imports this module for every program.
    from accord.sandbox.guest.runtime.accord_isolation.script import USUAL_IMPORTS

    bound = {*vars(builtins), *USUAL_IMPORTS}
    for node in (*list_nodes(test), *list_nodes(helpers)):
        match node:
            case ast.ImportFrom(module=module, names=[ast.alias(name="*")]):
                if module in _STAR_NAMES:
                    bound.update(_STAR_NAMES[module])
                elif module not in program_modules:
                    return set()
            case ast.alias():
                bound.add(node.asname or node.name.partition(".")[0])
            case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name):
                bound.add(name)
            case ast.MatchMapping(rest=str(name)):
                bound.add(name)
            case _ if name := getattr(node, "name", ""):  # a definition, an exception or a pattern
                bound.add(name)
    return {name for name in list_read_names(test) - bound if not name.startswith("__")}


def _list_imported_names(test: ast.Module, program_modules: Collection[str]) -> set[str]:
    """Return the names that a test takes from the program's modules."""
    names = set()
    module_aliases = set()
    for node in list_nodes(test):
        match node:
            case ast.ImportFrom(module=module, names=aliases) if module in program_modules:
                names |= {alias.asname or alias.name for alias in aliases} - {"*"}
            case ast.Import(names=aliases):
                module_aliases |= {a.asname or a.name for a in aliases if a.name in program_modules}
            case ast.Attribute(value=ast.Name(id=owner), attr=name) if owner in module_aliases:
                names.add(name)
    return names
