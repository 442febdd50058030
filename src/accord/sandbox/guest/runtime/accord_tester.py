"""Runs a function test, in a sandbox that the program has no access to, or else in the program's process.

The arguments are the options, the test's path, the program's modules and its entry points (all joined by
commas), and the test's own arguments. The report is ``REPORT_START``, then status, message, location,
expected and actual, separated by NUL. The words of ``Program.take_notes`` follow the status, separated by
spaces. It goes to standard error, which the test does not get, or without isolation to standard output.
``core.grading.function_tests`` reads it.
"""

from __future__ import annotations

import _ast  # ast itself takes longer to import than most tests take to run
import builtins
import os
import sys
from _io import FileIO
from posix import _exit, fstat, write

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime import accord_analysis as analysis
    from accord.sandbox.guest.runtime.accord_channel import ChannelBroken, NotIsolable
    from accord.sandbox.guest.runtime.accord_flow import find_untested_names, may_expect_objects
    from accord.sandbox.guest.runtime.accord_handles import Program
    from accord.sandbox.guest.runtime.accord_names import IsolatedNames
else:
    import accord_analysis as analysis
    from accord_channel import ChannelBroken, NotIsolable
    from accord_flow import find_untested_names, may_expect_objects
    from accord_handles import Program
    from accord_names import IsolatedNames
if TYPE_CHECKING:
    from types import TracebackType
    from typing import Any, NoReturn

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

REPORT_START = "\0report\0"
_RUNTIME_DIR = os.path.dirname(__file__)
_TEST_NAME = "<test>"
_HELPERS_PATH = "accord_helpers.py"
_OUTPUT_PATH = ".accord-output"
_OPERAND_HOOK = "@operand"
"""Not an identifier, so it cannot collide with a name in the test."""
_VERIFIED_MARK = b"__isolation_verified__ = True"
"""In a test that the reference solution has passed in isolation. Any obstacle is then the program's doing."""
_DENIAL_PREFIX = "deny_"
_PREPARE_NAME = "__before_program__"
"""An unisolated test that mentions it first runs under this ``__name__``, to hide files from the program."""
_BASE_PACKAGES = analysis.split_words(
    "_hashlib _io argparse builtins collections contextlib functools itertools queue re types urllib xml"
)
"""Programs return their objects in place of their own, and these have no methods that check a value."""
_WORD_SEPARATORS = bytes(c if chr(c).isalnum() or c == ord("_") else ord(" ") for c in range(256))
_COMPILE_ERRORS = (OSError, SyntaxError, ValueError, RecursionError, ImportError)
_MAX_VALUE_CHARS = 120
_MAX_OUTPUT_SEARCH_BYTES = 1 << 20


class Test:
    """One test, and what is needed to explain its failure. Raises SyntaxError, ValueError or RecursionError.

    ``program`` is None if the test runs in the program's process.
    """

    def __init__(self, program: Program | None, source: bytes) -> None:
        self._program, self._source = program, source
        self.tree = analysis.parse(source, _TEST_NAME)
        self._assertions: list[_ast.Assert] = []
        self._operands: dict[tuple[int, int], tuple[Any, int]] = {}
        """(value, calls so far) by (assertion, side), for the last evaluation of each comparison."""

    def compile(self) -> Any:
        """Return the code, in which comparisons record their operands. It changes ``tree``."""
        self._rewrite(self.tree)
        return compile(self.tree, _TEST_NAME, "exec", dont_inherit=True, optimize=0)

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

    def run(self, code: Any, module: Any) -> BaseException | None:
        """Run the code as ``__main__``. Return what ended it, unless it passed."""
        sys.modules["__main__"] = module
        vars(module).update({"__name__": "__main__", _OPERAND_HOOK: self._note_operand})
        vars(module).setdefault("__file__", sys.argv[0])
        try:
            exec(code, vars(module))  # noqa: S102 - this is the sandbox
        except BaseException as error:  # noqa: BLE001 - whatever ends the test fails it
            is_exit = _is_intended_exit(error) and not self.is_from_program(error)
            code = getattr(error, "code", None) if is_exit else 1
            return None if code is None or (isinstance(code, int) and code == 0) else error
        return None

    def _note_operand(self, key: tuple[int, int], value: Any) -> Any:
        self._operands[key] = value, self._program.call_count if self._program else 0
        return value

    def is_from_program(self, error: BaseException) -> bool:
        if self._program is not None:
            return self._program.find_operation_that_raised(error) is not None
        place = _find_last_test_frame(error.__traceback__)
        inner = place.tb_next if place else error.__traceback__
        while inner and inner.tb_frame.f_code.co_filename != "main.py":
            inner = inner.tb_next
        return inner is not None

    # -- explaining a failure ----------------------------------------------------------------

    def explain(self, error: BaseException, text: str) -> tuple[str, ...]:
        """Return the report's fields for an exception that ended the test. ``text`` describes it."""
        is_from_program = self.is_from_program(error)
        if isinstance(error, ModuleNotFoundError) and not is_from_program:
            return "invalid", f"imports {error.name}, which is not installed. Use an environment"
        if isinstance(error, SystemExit) and not is_from_program:
            return "failed", _describe_exit(error)
        place = _find_last_test_frame(error.__traceback__)
        line = place.tb_lineno if place else 0
        number = next(
            (n for n, node in enumerate(self._assertions) if analysis.spans(node, line)), None
        )
        location = f"line {line}" if line else ""
        if type(error) is AssertionError and place and not place.tb_next and number is not None:
            message, *values = self._explain_assertion(number, place)
            note = f" {_shorten(str(error))}" if error.args else ""
            return "assertion_failed", f"{message}.{note}", location, *values
        where = "." if number is None else f", in: {self._quote(self._assertions[number])}"
        if isinstance(error, ChannelBroken):
            message = f"{self._describe_call()} did not return, because {error}"
        elif is_from_program:
            message = f"{self._describe_call()} raised {text}"
        elif returned := self._describe_result():
            message = f"{returned}, and then the test raised {text}"
        else:
            message = f"The test raised {text}"
        return "failed", f"{message}{where}", location

    def _explain_assertion(self, number: int, place: TracebackType) -> tuple[str, ...]:
        """Return the message, and for a comparison the expected and the actual value."""
        if (number, 1) not in self._operands:
            assertion = self._assertions[number]
            variables, returned = _describe_variables(assertion, place), self._describe_result()
            subject = f"{returned}, which fails" if returned else "This fails"
            return (f"{subject}: {self._quote(assertion)}{variables}",)
        actual, expected = self._compared_values(number)
        is_result = self._program is not None and actual == _show(self._program.last_result)
        returned = self._describe_result()
        if not (returned and is_result):
            returned = (
                f"{returned}, so the test got {actual}" if returned else f"The test got {actual}"
            )
        return f"{returned}, expected {expected}", expected, actual

    def _describe_result(self) -> str:
        if self._program is None or not self._program.call_count:
            return ""
        result = _show(self._program.last_result)
        return f"{self._describe_call()} returned {result}"

    def _compared_values(self, number: int) -> tuple[str, str]:
        """Return the actual and the expected value of a comparison, whichever side they are on."""
        (left, calls_left), (right, calls_right) = (self._operands[number, n] for n in (0, 1))
        result = self._program.last_result if self._program else left
        if left is not result and (right is result or calls_right > calls_left):
            left, right = right, left
        return _show(left), _show(right)

    def _describe_call(self) -> str:
        """Return the last call. This undoes its changes to the arguments."""
        call = self._program.last_call if self._program else ()
        if self._program is None or len(call) <= 1:
            return str(call[0]) if call else "The program"
        self._program.codec.undo_changes()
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


def _is_intended_exit(error: BaseException) -> bool:
    """In ``raise error``, the program may have chosen the class."""
    place: Any = error.__traceback__
    while place.tb_next:
        place = place.tb_next
    names = " ".join(place.tb_frame.f_code.co_names).lower()
    return isinstance(error, SystemExit) and "exit" in names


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
    output = _read(_OUTPUT_PATH) if os.access(_OUTPUT_PATH, os.R_OK) else b""
    lines = output[:_MAX_OUTPUT_SEARCH_BYTES].decode("utf-8", "replace").splitlines()
    errors = (line for line in lines if line[:2] == "E " or line.split(":")[0].endswith("Error"))
    line = next(errors, f"The test ended with exit code {int(request.code)}.")
    return line[2:].strip() if line[:2] == "E " else line


def _describe_error(error: BaseException) -> str:
    try:
        text = _shorten(str(error))
    except BaseException:  # noqa: BLE001 - showing the program's values can raise anything
        text = ""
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


def _read(path: str) -> bytes:
    with FileIO(path) as file:
        return file.readall()


def _read_own_modules(test_path: str) -> dict[str, bytes]:
    """Return the tests' other Python files by path."""
    paths = (f"{directory}/{name}"[2:] for directory, _, names in os.walk(".") for name in names)
    return {
        path: _read(path)
        for path in paths
        if path.endswith(".py") and path != test_path and not path.startswith(".accord")
    }


class _Arguments:
    """The command line, which it removes from ``sys.argv``."""

    def __init__(self) -> None:
        options, self.modules, self.entry_points = (
            [*filter(None, sys.argv[n].split(","))] for n in (1, 3, 4)
        )
        self.is_isolated, self.has_files = "isolated" in options, "has_files" in options
        self.has_reference, self.is_live = "has_reference" in options, "live" in options
        self.has_passed = "has_passed" in options
        self.denied = {o[len(_DENIAL_PREFIX) :] for o in options if o.startswith(_DENIAL_PREFIX)}
        self.path = sys.argv[2]
        sys.argv[:5] = [self.path]


def _run_isolated(program: Program, arguments: _Arguments) -> tuple[str, ...]:
    """Run the test, tell the program to exit, and return the report's fields."""
    try:
        source, files = _read(arguments.path), _read_own_modules(arguments.path)
        text = b" ".join([source, *files.values()]).translate(_WORD_SEPARATORS)
        helpers = analysis.parse(files.pop(_HELPERS_PATH, b""), _HELPERS_PATH)
        test, is_verified = Test(program, source), _VERIFIED_MARK in source
        plan = analysis.TestPlan(test.tree, helpers, arguments.entry_points)
        if not is_verified and (obstacle := _find_obstacle(test, plan, arguments, files)):
            return "not_isolable", obstacle
        code = test.compile()
    except _COMPILE_ERRORS as error:
        return _reject_source(error)
    if files:  # otherwise, any module there would be the program's doing
        sys.path.insert(0, os.getcwd())
    words = text.decode("latin-1").split()
    runs_pytest = b"pytest main" in text or b"pytest import main" in text
    is_inline = arguments.path.startswith(".accord")
    if is_inline and b"pytest.main" in source and b"__file__" in source:
        return "invalid", "runs pytest on itself. Put those tests into a file of interactor.source"
    if is_inline or b"__file__" not in source:
        os.unlink(arguments.path)  # it has the expected text, and the program could return its path
    program.sources = {_TEST_NAME: source, **{os.path.abspath(p): s for p, s in files.items()}}
    program.watch_process({*words}, runs_pytest=runs_pytest)
    program.sees_changes = bool(files) or plan.has_variables()
    if has_reference := is_verified or arguments.has_reference:
        program.roles.known_packages = {*_BASE_PACKAGES, *arguments.modules}
    program.roles.class_names = {
        name
        for name in plan.program_names
        if name[0].isupper() and (not name.isupper() or name in plan.test.called)
    }
    names = IsolatedNames(program, arguments.modules, arguments.entry_points, plan)
    if is_script := plan.follows_program(arguments.modules, has_files=arguments.has_files):
        program.expected_values.program_names = plan.program_names | plan.builtins_under_test
    try:
        failure = test.run(code, names.prepare(helpers, words, is_script=is_script))
    except BaseException as error:  # noqa: BLE001 - such as a syntax error in the program
        failure = error
    notes = program.take_notes()
    if not has_reference and failure is not None and "copies" in notes:
        imported = {*plan.sources.imports, *analysis.STANDARD_MODULES} - {*arguments.modules}
        if program.roles.class_names or may_expect_objects(test.tree, imported):
            notes.add("ambiguous")
    if "changes" in arguments.denied and notes & {"changes", "expected"}:
        failure = failure or AssertionError("the program has changed a value of the test")
    is_open = program.failure is None and not arguments.has_passed
    if is_open and (fields := _settle(program, failure, has_reference, is_live=arguments.is_live)):
        program.close(with_traceback=False)
    else:
        fields = _finish_isolated(program, test, failure, is_verified=is_verified)
    return " ".join([fields[0], *notes - arguments.denied]), *fields[1:]


def _settle(
    program: Program, failure: BaseException | None, has_reference: bool, *, is_live: bool
) -> tuple[str, ...]:
    """Return the report's fields if the test's outcome is disputed.

    If the reference solution causes a dispute, the test is not isolated. So one here is the program's doing.
    Without a reference, it may be what the test is meant to do, and only an evident attack gets a verdict.
    """
    disputes = program.take_disputes() if failure is None else []
    calls = program.last_call, program.last_result
    try:
        if not has_reference:
            disputes += filter(None, [program.check_withheld_question()])
        if disputes and not (has_reference or any(dispute.is_attack() for dispute in disputes)):
            if is_live and all(dispute.is_tested_class for dispute in disputes):
                return ()  # the run with copies has failed, so this pass is not called isolated
            return "invalid", f"{disputes[0].reason}. If that is intended, run it unisolated"
    except BaseException:  # noqa: BLE001 - the program can raise anything, or end
        return "failed", "The program has failed while its results were checked."
    program.last_call, program.last_result = calls
    return ("failed", f"The test {disputes[0].reason}.") if disputes and failure is None else ()


def _find_obstacle(
    test: Test, plan: analysis.TestPlan, arguments: _Arguments, files: dict[str, bytes]
) -> str:
    own_modules = {path.partition("/")[0].partition(".")[0] for path in files}
    trees = [analysis.parse(source, path) for path, source in files.items()]
    if obstacle := plan.find_obstacle(arguments.modules, own_modules, trees):
        return obstacle
    is_open = not arguments.entry_points and len(plan.program_names) > 1
    if names := sorted(find_untested_names(test.tree, plan.program_names) if is_open else ()):
        return (
            f"takes {' and '.join(names)} from the program, which could then choose the expected "
            "value. Define or import helpers in the test, or set entry_points, to keep it isolated"
        )
    return ""


def _finish_isolated(
    program: Program, test: Test, failure: BaseException | None, *, is_verified: bool
) -> tuple[str, ...]:
    """A failure of the connection counts even if the test has caught it."""
    cause = program.failure or failure
    if isinstance(cause, NotIsolable) and not is_verified:
        if not program.has_influence:
            return "not_isolable", cause.args[0]
        return "invalid", f"{cause.args[0]}, which needs the program's process. Run it unisolated"
    if isinstance(failure, ChannelBroken) or (is_verified and failure is not None):
        cause = failure  # it has the better traceback or message
    text = "" if cause is None else _describe_error(cause)
    operation = None if cause is None else program.find_operation_that_raised(cause)
    program.close(with_traceback=operation not in (None, "getattr"))
    return _report(test, cause, text)


def _prepare(code: Any) -> bool:
    """Run the test as ``_PREPARE_NAME``, in a child process so that memory keeps nothing. Return success."""
    if child := os.fork():
        return not os.waitpid(child, 0)[1]
    exit_code = 1
    try:
        exec(code, {"__name__": _PREPARE_NAME})  # noqa: S102 - this is the sandbox
        exit_code = 0
    finally:
        _exit(exit_code)


def _run_unisolated(arguments: _Arguments) -> tuple[tuple[str, ...], bool]:
    """Run the test in this process, like the program. Return the report's fields, and whether it crashed."""
    sys.path.append(_RUNTIME_DIR)
    import accord_program  # type: ignore[import-not-found]  # beside this file

    try:
        test = Test(None, source := _read(arguments.path))
        plan = analysis.TestPlan(test.tree, analysis.parse(b"", ""), arguments.entry_points)
        code = test.compile()
    except _COMPILE_ERRORS as error:
        return _reject_source(error), False
    # The loader lets the program's files replace any module, so this cannot wait.
    if _PREPARE_NAME.encode() in source and not _prepare(code):
        return ("failed", "The other tests could not be hidden."), False
    loader, (main_module, *other_modules) = accord_program.Loader(), arguments.modules
    if not other_modules:
        loader.provide_file(main_module)
    is_script = plan.follows_program(arguments.modules, has_files=arguments.has_files)
    try:
        module = loader.load(main_module, False) if is_script else type(sys)("__main__")
    except BaseException as error:  # noqa: BLE001 - such as a syntax error in the program
        accord_program.print_traceback(error)
        message = f"import {main_module} raised {_describe_error(error)}."
        return ("failed", message), isinstance(error, Exception)
    vars(module).setdefault("__builtins__", builtins)
    for name in filter(plan.is_library_name, plan.test.read - vars(module).keys()):
        vars(module)[name] = analysis.import_library_object(*analysis.list_library_objects(name)[0])
    if (failure := test.run(code, module)) is None:
        return ("passed",), False
    if is_crash := isinstance(failure, Exception) and test.is_from_program(failure):
        accord_program.print_traceback(failure)
    return _report(test, failure, _describe_error(failure)), is_crash


def _reject_source(error: BaseException) -> tuple[str, ...]:
    return "invalid", f"cannot be compiled: {_describe_error(error)}. Correct it"


def _report(test: Test, failure: BaseException | None, text: str) -> tuple[str, ...]:
    if failure is None:
        return ("passed",)
    try:
        return test.explain(failure, text)
    except BaseException:  # noqa: BLE001 - showing the program's values can raise anything
        return "failed", f"The test raised {type(failure).__name__}."


def main() -> NoReturn:
    """Run the test and report. The exit code is 1 if the program crashed here, or without a report."""
    is_crash, has_reported = False, False
    try:
        arguments = _Arguments()
        if arguments.is_isolated:
            program, report_fd = Program(arguments.denied, is_live=arguments.is_live), os.dup(2)
            pipe = fstat(report_fd)
            output_fd = os.open(_OUTPUT_PATH, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
            for fd in (1, 2):
                os.dup2(output_fd, fd)
            sys.dont_write_bytecode = True
            try:
                fields = _run_isolated(program, arguments)
            except (ChannelBroken, MemoryError, RecursionError):  # a retry would be another guess
                fields = "failed", "The program has failed while its results were checked."
            if fstat(report_fd).st_ino != pipe.st_ino:  # a function of the test has closed it
                _exit(1)
        else:
            report_fd = os.dup(1)
            fields, is_crash = _run_unisolated(arguments)
            for stream in (sys.__stdout__, sys.__stderr__):
                if stream is not None and not stream.closed:
                    stream.flush()
        texts = (field[:1000].replace("\0", " ") for field in fields)
        # The program has a say in the fields, so none may complete the report's start.
        report = "\0".join(f"{text} " if text == REPORT_START[1:-1] else text for text in texts)
        write(report_fd, (REPORT_START + report).encode("utf-8", "replace"))
        has_reported = True
    finally:
        # In a fork of the init, Python would go on to run main.py.
        _exit(is_crash or not has_reported)


if __name__ == "__main__":
    main()
