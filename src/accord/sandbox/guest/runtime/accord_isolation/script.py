"""Compiles and runs the code of a test, and explains its failure."""

from __future__ import annotations

import _ast
import builtins
import functools
import os
import symtable
import sys

from .collection import Collector
from .connection import ProgramEnded
from .loader import flush_streams
from .outline import list_nodes
from .suite import SUITE_HOOK, Suite, SuiteFailure

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection
    from types import CodeType, TracebackType
    from typing import Any

    from .connection import ProgramConnection

TEST_FILE_NAME = "<test>"
OUTPUT_PATH = ".accord-output"
"""An isolated test's standard output and error go to this file."""
_USUAL_MODULE_NAMES = (
    "bisect cmath collections contextlib copy datetime decimal fractions functools hashlib heapq io "
    "itertools json math numpy operator os pathlib random re statistics string sys tempfile time typing "
    "unittest"
)
_USUAL_MEMBERS = {
    "collections": "ChainMap Counter OrderedDict defaultdict deque namedtuple",
    "copy": "deepcopy",
    "datetime": "date timedelta timezone",
    "decimal": "Decimal",
    "fractions": "Fraction",
    "math": "fabs inf isclose isnan pi",
    "numpy": "allclose array_equal",
    "pathlib": "Path",
    "typing": "Any Callable Dict Iterable List Optional Set Tuple Union",
}
USUAL_MODULES = _USUAL_MODULE_NAMES.split()
USUAL_IMPORTS = {
    "np": ("numpy", ""),
    "pd": ("pandas", ""),
    **{module: (module, "") for module in USUAL_MODULES},
    **{name: (module, name) for module, names in _USUAL_MEMBERS.items() for name in names.split()},
}
"""The (module, attribute) for each name that a test may use without importing it.

Tests written for other harnesses rely on these names being imported for them.
"""
_OPERAND_HOOK = "@operand"
"""Rewritten assertions call the global of this name. No identifier in the test can collide with it."""
_MAX_VALUE_CHARS = 120
_MAX_OUTPUT_SEARCH_BYTES = 1 << 20


class Script:
    """The code of one test. Creating it raises InvalidTest, SyntaxError, ValueError or RecursionError.

    ``connection`` is None if the test runs in the program's process. The other arguments are the
    tester's options.
    """

    def __init__(
        self,
        source: bytes,
        connection: ProgramConnection | None,
        modules: Collection[str],
        entry_points: Collection[str],
        *,
        has_files: bool,
        part: str | None = None,
    ) -> None:
        self.source = source
        self._modules = modules
        self._entry_points = entry_points
        self._has_files = has_files
        self._connection = connection
        self._assertions: list[Any] = []
        self._operands: dict[str, tuple[int, Any, int]] = {}
        """For each side of the last comparison: its assertion's number, its value and the calls so far."""
        tree: Any = compile(source, TEST_FILE_NAME, "exec", _ast.PyCF_ONLY_AST, dont_inherit=True)
        self._collector = Collector(tree, source, entry_points)
        self._suite = self._build_suite(part)
        self._record_operands(tree)
        self.code = compile(tree, TEST_FILE_NAME, "exec", dont_inherit=True, optimize=0)
        self.mentioned_names = list_mentioned_names(self.code)

    def copy_for(self, connection: ProgramConnection) -> Script:
        """Return a script for one run. This one must never run, so that each copy starts the same."""
        script: Script = _copy_state(self)
        script._suite = _copy_state(self._suite)
        script._connection = connection
        return script

    def _build_suite(self, part: str | None) -> Suite:
        if part:
            from .parts import PartSuite  # other tests need not wait for this import

            return PartSuite(self._collector, self._modules, part)
        if part is None:
            self._collector.collect(self._may_be_program, has_files=self._has_files)
        return Suite(self._collector, self._modules)

    @property
    def is_skipped(self) -> bool:
        return self._suite.is_skipped

    @functools.cached_property
    def undefined_names(self) -> set[str]:
        """The global names that the test uses without defining them, including builtins."""
        source = self.source.decode("utf-8", "replace").lstrip("\ufeff")
        scopes = [symtable.symtable(source, TEST_FILE_NAME, "exec")]
        used: set[str] = set()
        defined: set[str] = set()
        for scope in scopes:  # the list grows meanwhile
            scopes.extend(scope.get_children())
            for symbol in scope.get_symbols():
                if scope is scopes[0] or symbol.is_global():
                    if symbol.is_assigned() or symbol.is_imported():
                        defined.add(symbol.get_name())
                    else:
                        used.add(symbol.get_name())
        return {name for name in used - defined if not name.startswith("__")}

    def _may_be_program(self, name: str) -> bool:
        """Return whether a global name may be the program's, or come from a file that calls it."""
        if name in self._entry_points:
            return True
        if origin := self._collector.outline.origins.get(name):
            package = origin.partition(".")[0]
            return package in self._modules or (self._has_files and package not in USUAL_IMPORTS)
        is_standard = name in vars(builtins) or name in USUAL_IMPORTS
        return not is_standard and name in self.undefined_names

    def run(self, module: Any, entry_points: Collection[str]) -> None:
        """Run the test in this module, which becomes ``__main__``. Raises whatever the test raises.

        The test functions and classes that it leaves unrun follow, which may raise SuiteFailure.
        The test gets the usual imports that it lacks, but never in place of one of the ``entry_points``.
        """
        names = vars(module)
        for name in self.mentioned_names & USUAL_IMPORTS.keys():
            if name not in names and name not in entry_points and name in self.undefined_names:
                library, attribute = USUAL_IMPORTS[name]
                imported = __import__(library)
                names[name] = getattr(imported, attribute) if attribute else imported
        sys.modules["__main__"] = module
        names.update({"__name__": "__main__", _OPERAND_HOOK: self._note_operand})
        names.setdefault("__file__", sys.argv[0])
        names[SUITE_HOOK] = self._suite
        if "unittest" in self.mentioned_names or self._collector.runs_unittest:
            self._suite.watch_unittest()
        self._suite.run(self.code, names)

    def _record_operands(self, parent: Any) -> None:
        """Rewrite each ``assert a == b`` so that it notes both values, for the message of a failure."""
        for field in ("body", "orelse", "finalbody", "handlers", "cases"):
            for node in getattr(parent, field, ()):
                if not isinstance(node, _ast.Assert):
                    self._record_operands(node)
                    continue
                test = node.test
                number = len(self._assertions)
                self._assertions.append(node)
                if isinstance(test, _ast.Compare) and isinstance(test.ops[-1], (_ast.Eq, _ast.Is)):
                    test.left = _wrap_operand(test.left, (number, "left"))
                    test.comparators[-1] = _wrap_operand(test.comparators[-1], (number, "right"))

    def _note_operand(self, key: tuple[int, str], value: Any) -> Any:
        number, side = key
        self._operands[side] = number, value, self._connection.call_count if self._connection else 0
        return value

    # -- explaining a failure ----------------------------------------------------------------

    def explain(self, error: BaseException, *, is_from_program: bool) -> dict[str, Any]:
        """Return the report for an exception that ended the test."""
        if isinstance(error, SuiteFailure):
            cause = "" if error.__cause__ is None else f": {describe_error(error.__cause__)}"
            return {"status": "failed", "message": f"{error}{cause}"}

        place = _find_last_test_frame(error.__traceback__)
        line = place.tb_lineno if place else 0
        report = {"status": "failed", "location": f"line {line}" if line else ""}
        if isinstance(error, SystemExit) and not is_from_program:
            return {**report, "message": _describe_exit(error)}

        assertion = next((a for a in self._assertions if a.lineno <= line <= a.end_lineno), None)
        if type(error) is AssertionError and place and not place.tb_next and assertion:
            report.update(self._explain_assertion(assertion, place), status="assertion_failed")
            if error.args:
                report["message"] += f" {_shorten(str(error))}"
            return report

        ending = f", in: {self._quote(assertion)}" if assertion else "."
        if isinstance(error, ProgramEnded):
            report.update(unfinished_call=self._describe_call(), message_ending=ending)
            message = f"{self._describe_call()} did not return, because {error}"
            if self._connection and not self._connection.has_answered:
                report["status"] = "no_answer"
        elif is_from_program:
            message = f"{self._describe_call()} raised {describe_error(error)}"
        elif returned := self._describe_result():
            message = f"{returned}, and then the test raised {describe_error(error)}"
        else:
            message = f"The test raised {describe_error(error)}"
        return {**report, "message": message + ending}

    def _explain_assertion(self, assertion: Any, place: TracebackType) -> dict[str, str]:
        number = self._assertions.index(assertion)
        has_both_operands = [operand[0] for operand in self._operands.values()] == [number, number]
        if not has_both_operands:
            variables = _describe_variables(assertion, place)
            returned = self._describe_result()
            subject = f"{returned}, which fails" if returned else "This fails"
            return {"message": f"{subject}: {self._quote(assertion)}{variables}."}
        actual, expected = self._show_operands()
        is_result = self._connection is not None and actual == _show(self._connection.last_result)
        returned = self._describe_result()
        if not returned:
            returned = f"The test got {actual}"
        elif not is_result:
            returned += f", so the test got {actual}"
        message = f"{returned}, expected {expected}."
        return {"message": message, "expected": expected, "actual": actual}

    def _show_operands(self) -> tuple[str, str]:
        """Return the actual and the expected value of the last comparison, whichever side they are on."""
        _, left, calls_after_left = self._operands["left"]
        _, right, calls_after_right = self._operands["right"]
        result = self._connection.last_result if self._connection else left
        if left is not result and (right is result or calls_after_right > calls_after_left):
            return _show(right), _show(left)
        return _show(left), _show(right)

    def _describe_result(self) -> str:
        if self._connection is None or not self._connection.has_returned:
            return ""
        result = _show(self._connection.last_result)
        return f"{self._describe_call()} returned {result}"

    def _describe_call(self) -> str:
        """Return the last call as it was made. This undoes the program's changes to its arguments."""
        if self._connection is None:
            return "The program"
        if self._connection.last_call is None:
            return "Importing the program"
        self._connection.undo_last_changes()
        label, args, keywords = self._connection.last_call
        named = (f"{name}={_show(value)}" for name, value in keywords.items())
        return f"{label}({_shorten(', '.join([*map(_show, args), *named]))})"

    def _quote(self, assertion: Any) -> str:
        """Return an assertion's source, without its message."""
        lines = self.source.splitlines()[assertion.lineno - 1 : assertion.test.end_lineno]
        if assertion.msg is not None:
            lines[-1] = lines[-1][: assertion.test.end_col_offset]
        return _shorten(b" ".join(lines)[assertion.col_offset :].decode("utf-8", "replace"))


def _copy_state(original: Any) -> Any:
    """Return a copy of an object, with its own lists, sets and dictionaries."""
    copy = object.__new__(type(original))
    for name, value in vars(original).items():
        setattr(copy, name, value.copy() if type(value) in (list, set, dict) else value)
    return copy


def list_mentioned_names(code: CodeType) -> set[str]:
    """Return the names of all globals, attributes and modules in some code and in its functions."""
    names = set(code.co_names)
    for constant in code.co_consts:
        if type(constant) is type(code):
            names |= list_mentioned_names(constant)
    return names


def _wrap_operand(operand: Any, key: Any) -> Any:
    """Return an expression that notes the value of ``operand`` and evaluates to it."""
    place = {name: getattr(operand, name) for name in operand._attributes}
    hook = _ast.Name(_OPERAND_HOOK, _ast.Load(), **place)
    return _ast.Call(hook, [_ast.Constant(key, **place), operand], [], **place)


def _find_last_test_frame(traceback: TracebackType | None) -> TracebackType | None:
    last = None
    while traceback is not None:
        if traceback.tb_frame.f_code.co_filename == TEST_FILE_NAME:
            last = traceback
        traceback = traceback.tb_next
    return last


def _describe_variables(assertion: Any, place: TracebackType) -> str:
    """Return ``, where a = 1`` for the variables in an assertion."""
    values = place.tb_frame.f_locals
    names = [node.id for node in list_nodes(assertion.test) if isinstance(node, _ast.Name)]
    parts = [
        f"{name} = {_show(values[name])}"
        for name in dict.fromkeys(names)
        if name in values and not callable(values[name]) and not isinstance(values[name], type(sys))
    ]
    return f", where {_shorten(', '.join(parts))}" if parts else ""


def _describe_exit(request: SystemExit) -> str:
    """Return the test's own message, or else the first error that pytest or unittest printed."""
    if not isinstance(request.code, int):
        return str(request.code)
    flush_streams()
    if os.path.exists(OUTPUT_PATH):
        with open(OUTPUT_PATH, encoding="utf-8", errors="replace") as file:
            for line in file.read(_MAX_OUTPUT_SEARCH_BYTES).splitlines():
                if line.startswith("E "):
                    return line[2:].strip()
                if line.partition(":")[0].endswith("Error"):
                    return line
    return f"The test ended with exit code {int(request.code)}."


def describe_error(error: BaseException) -> str:
    try:
        text = _shorten(str(error))
    except Exception:  # noqa: BLE001 - showing the program's values can raise anything
        text = ""
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _show(value: Any) -> str:
    try:
        return _truncate(repr(value))
    except Exception:  # noqa: BLE001 - too deep, too many digits, or the test's own __repr__
        return f"<{type(value).__name__} object>"


def _shorten(text: str) -> str:
    """Return the start of a text on one line."""
    return _truncate(" ".join(line.strip() for line in text[: 8 * _MAX_VALUE_CHARS].splitlines()))


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_VALUE_CHARS else f"{text[: _MAX_VALUE_CHARS - 1]}…"
