"""Runs a function test, in a sandbox that the program has no access to.

The arguments are the test's path, the program's modules joined by commas, and the test's own arguments. The
report goes to standard error, which the test does not get: ``REPORT_START``, then status, message, location,
expected and actual, separated by NUL. ``core.grading.function_tests`` reads it.
"""

from __future__ import annotations

import _ast  # ast itself takes longer to import than most tests take to run
import builtins
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_channel import ChannelBroken
    from accord.sandbox.guest.runtime.accord_handles import (
        NotSendable,
        Program,
        operation_that_raised,
    )
else:
    from accord_channel import ChannelBroken
    from accord_handles import NotSendable, Program, operation_that_raised
if TYPE_CHECKING:
    from types import TracebackType
    from typing import Any, NoReturn

REPORT_START = "\0report\0"
_TEST_NAME = "<test>"
_OUTPUT_PATH = ".accord-output"
_OPERAND_HOOK = "@operand"
"""Not an identifier, so it cannot collide with a name in the test."""
_IMPLICIT_IMPORTS_SWITCH = "__implicit_imports__"
_PLAIN_VALUE_PACKAGES = ("builtins", "numpy", "pathlib")
"""An attribute of a result, such as an array's ``data``, can be one of their objects that is not plain."""
_MAX_VALUE_CHARS = 120
_MAX_OUTPUT_SEARCH_BYTES = 1 << 20


class _Names(dict):  # type: ignore[type-arg]  # not generic before Python 3.9
    """The test's builtins. A name that it uses without defining it is a module, or else the program's.

    Builtins and modules come first, so that the program cannot replace ``abs`` or ``math``.
    """

    def __init__(self, source: bytes, main_module: str, test_globals: dict[str, Any]) -> None:
        super().__init__(vars(builtins))
        del self["input"], self["print"], self["open"]  # tests replace these in the real builtins
        self._source, self._main_module, self._globals = source, main_module, test_globals
        self.undefined: str | None = None
        """The first name that it lacked, if it takes none from the program."""

    def __missing__(self, name: str) -> Any:
        if name in vars(builtins):
            return vars(builtins)[name]
        if f"{name}.".encode() in self._source:
            try:
                return self.setdefault(name, __import__(name))
            except ModuleNotFoundError as error:
                if error.name != name:
                    raise
        if not self._globals.get(_IMPLICIT_IMPORTS_SWITCH, True):
            self.undefined = self.undefined or name
            raise NameError(f"name {name!r} is not defined")
        try:
            return getattr(__import__(self._main_module), name)
        except AttributeError:
            raise NameError(f"the program does not define {name}") from None


class Test:
    """One test, and what is needed to explain its failure."""

    def __init__(self, program: Program, source: bytes, main_module: str) -> None:
        self._program, self._source = program, source
        self._module = type(sys)("__main__")
        self.names = _Names(source, main_module, vars(self._module))
        self._assertions: list[_ast.Assert] = []
        self._operands: dict[tuple[int, int], tuple[Any, int]] = {}
        """(value, calls so far) by (assertion, side), for the last evaluation of each comparison."""

    def compile(self) -> Any:
        """Return the code, in which comparisons record their operands. Raises SyntaxError or ValueError."""
        tree: Any = compile(self._source, _TEST_NAME, "exec", _ast.PyCF_ONLY_AST, dont_inherit=True)
        self._rewrite(tree)
        return compile(tree, _TEST_NAME, "exec", dont_inherit=True, optimize=0)

    def _rewrite(self, parent: Any) -> None:
        for field in ("body", "orelse", "finalbody", "handlers", "cases"):
            for node in getattr(parent, field, ()):
                if not isinstance(node, _ast.Assert):
                    self._rewrite(node)
                    continue
                test, number = node.test, len(self._assertions)
                self._assertions.append(node)
                if isinstance(test, _ast.Compare) and isinstance(test.ops[-1], (_ast.Eq, _ast.Is)):
                    test.left = _record(test.left, (number, 0))
                    test.comparators[-1] = _record(test.comparators[-1], (number, 1))

    def run(self, code: Any) -> None:
        self.names[_OPERAND_HOOK] = self._note_operand
        sys.modules["__main__"] = self._module
        vars(self._module).update(__builtins__=self.names, __file__=sys.argv[0])
        exec(code, vars(self._module))  # noqa: S102 - this is the sandbox

    def _note_operand(self, key: tuple[int, int], value: Any) -> Any:
        self._operands[key] = value, self._program.call_count
        return value

    # -- explaining a failure ----------------------------------------------------------------

    def explain(self, error: BaseException) -> tuple[str, ...]:
        """Return the report's fields for an exception that ended the test."""
        is_from_program = operation_that_raised(error) is not None
        if isinstance(error, NotSendable):
            kind = error.args[0]
            message = (
                f"passes a {kind.__name__} to the program. Pass only plain values and functions"
            )
            may_be_from_result = kind.__module__.partition(".")[0] in _PLAIN_VALUE_PACKAGES
            is_own = not (may_be_from_result and self._program.call_count)
            return "not_isolable" if is_own else "invalid", message
        if isinstance(error, ModuleNotFoundError) and not is_from_program:
            return "invalid", f"imports {error.name}, which is not installed. Use an environment"
        place = _find_last_test_frame(error.__traceback__)
        line = place.tb_lineno if place else 0
        number = next((n for n, node in enumerate(self._assertions) if _spans(node, line)), None)
        statement = "" if number is None else self._quote(self._assertions[number])
        where = f", in: {statement}" if statement else "."
        location = f"line {line}" if line else ""
        call = self._describe_call()
        if isinstance(error, ChannelBroken):
            return "failed", f"{call} did not return, because {error}{where}", location
        if is_from_program and operation_that_raised(error) in ("call", "import"):
            return "failed", f"{call} raised {_describe_error(error)}{where}", location
        if type(error) is ImportError and self._program.has_module(error.name):
            name = str(error).split("'")[1]  # cannot import name 'f' from 'main'
            return "failed", f"The program does not define {name}.", location
        if isinstance(error, SystemExit) and not is_from_program:
            return "failed", _describe_exit(error)
        actual = _show(self._program.last_result)
        returned = f"{call} returned {actual}" if self._program.call_count else ""
        is_assertion = type(error) is AssertionError and place and not place.tb_next
        if place is None or number is None or not is_assertion:
            cause = f"{returned}, and then the test" if returned else "The test"
            return "failed", f"{cause} raised {_describe_error(error)}{where}", location
        note = f" {_shorten(str(error))}" if error.args else ""
        if (number, 1) in self._operands:
            value, expected = self._compared_values(number)
            if value != actual or not returned:
                returned = f"{returned}, so the test got" if returned else "The test got"
                returned, actual = f"{returned} {value}", value
            return "failed", f"{returned}, expected {expected}.{note}", location, expected, actual
        variables = _describe_variables(self._assertions[number], place)
        message = f"{returned}, which fails" if returned else "This fails"
        return "failed", f"{message}: {statement}{variables}.{note}", location

    def _compared_values(self, number: int) -> tuple[str, str]:
        """Return the actual and the expected value of a comparison, whichever side they are on."""
        (left, calls_left), (right, calls_right) = (self._operands[number, n] for n in (0, 1))
        result = self._program.last_result
        if left is not result and (right is result or calls_right > calls_left):
            left, right = right, left
        return _show(left), _show(right)

    def _describe_call(self) -> str:
        call = self._program.last_call()
        if len(call) <= 1:
            return call[0] if call else "The program"
        label, args, keywords = call
        arguments = [*map(_show, args), *(f"{name}={_show(value)}" for name, value in keywords)]
        return f"{label}({_shorten(', '.join(arguments))})"

    def _quote(self, node: Any) -> str:
        """Return an assertion's source, without its message."""
        end = node.test
        lines = self._source.splitlines()[node.lineno - 1 : end.end_lineno]
        if node.msg is not None:
            lines[-1] = lines[-1][: end.end_col_offset]
        return _shorten(b" ".join(lines)[node.col_offset :].decode("utf-8", "replace"))


def _record(operand: Any, key: tuple[int, int]) -> Any:
    """Return an expression that notes the value of ``operand`` and evaluates to it."""
    place = {name: getattr(operand, name) for name in operand._attributes}
    hook = _ast.Name(_OPERAND_HOOK, _ast.Load(), **place)
    return _ast.Call(hook, [_ast.Constant(key, **place), operand], [], **place)  # type: ignore[arg-type]


def _spans(node: Any, line: int) -> bool:
    return bool(node.lineno <= line <= node.end_lineno)


def _find_last_test_frame(traceback: TracebackType | None) -> TracebackType | None:
    last = None
    while traceback is not None:
        if traceback.tb_frame.f_code.co_filename == _TEST_NAME:
            last = traceback
        traceback = traceback.tb_next
    return last


def _describe_variables(assertion: Any, place: TracebackType) -> str:
    """Return ``, where a = 1`` for the variables in an assertion."""
    import ast  # slow, and needed only here

    values = place.tb_frame.f_locals
    names = [node.id for node in ast.walk(assertion.test) if isinstance(node, ast.Name)]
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
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is not None and not stream.closed:
            stream.flush()
    with open(_OUTPUT_PATH, "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        lines = file.read(_MAX_OUTPUT_SEARCH_BYTES).decode("utf-8", "replace").splitlines()
    errors = (line for line in lines if line[:2] == "E " or line.split(":")[0].endswith("Error"))
    line = next(errors, f"The test ended with exit code {int(request.code)}.")
    return line[2:].strip() if line[:2] == "E " else line


def _describe_error(error: BaseException) -> str:
    message = vars(error).get("_accord_message") if type(error) is not RuntimeError else None
    text = _shorten(message if type(message) is str else str(error))
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _show(value: Any) -> str:
    try:
        text = repr(value)
    except Exception:  # noqa: BLE001 - too deep, too many digits, or the test's own __repr__
        return f"<{type(value).__name__} object>"
    return text if len(text) <= _MAX_VALUE_CHARS else f"{text[: _MAX_VALUE_CHARS - 1]}…"


def _shorten(text: str) -> str:
    lines = text[: 8 * _MAX_VALUE_CHARS].splitlines()
    text = " ".join(line.strip() for line in lines)
    return text if len(text) <= _MAX_VALUE_CHARS else f"{text[: _MAX_VALUE_CHARS - 1]}…"


def _is_successful_exit(error: BaseException) -> bool:
    if not isinstance(error, SystemExit) or operation_that_raised(error) is not None:
        return False
    return error.code is None or (isinstance(error.code, int) and error.code == 0)


def _run_test(program: Program, path: str, main_module: str) -> tuple[str, ...]:
    """Run the test, tell the program to exit, and return the report's fields."""
    try:
        with open(path, "rb") as file:  # noqa: PTH123 - pathlib is slow to import
            test = Test(program, file.read(), main_module)
        code = test.compile()
    except (OSError, SyntaxError, ValueError, RecursionError) as error:
        return "invalid", f"cannot be compiled: {_describe_error(error)}. Correct it"
    failure: BaseException | None = None
    try:
        test.run(code)
    except BaseException as error:  # noqa: BLE001 - whatever ends the test fails it
        failure = None if _is_successful_exit(error) else error
    failure = failure if isinstance(failure, ChannelBroken) else program.failure or failure
    operation = failure and operation_that_raised(failure)
    program.close(with_traceback=operation not in (None, "getattr"))
    if failure is None:
        return ("passed",)
    if test.names.undefined:
        return "undefined", test.names.undefined
    try:
        return test.explain(failure)
    except BaseException:  # noqa: BLE001 - showing the program's values can raise anything
        return "failed", f"The test raised {type(failure).__name__}."


def main() -> NoReturn:
    """Run the test and report. The exit code means nothing."""
    try:
        path, modules = sys.argv[1], sys.argv[2].split(",")
        sys.argv[:3] = [path]
        program, report_fd = Program(modules), os.dup(2)
        output_fd = os.open(_OUTPUT_PATH, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        for fd in (1, 2):
            os.dup2(output_fd, fd)
        sys.meta_path.insert(0, program)
        sys.path.insert(0, os.getcwd())  # noqa: PTH109 - pathlib is slow to import
        sys.dont_write_bytecode = True
        fields = (field[:1000].replace("\0", " ") for field in _run_test(program, path, modules[0]))
        os.write(report_fd, (REPORT_START + "\0".join(fields)).encode("utf-8", "replace"))
    finally:
        os._exit(0)  # in a fork of the init, Python would go on to run main.py


if __name__ == "__main__":
    main()
