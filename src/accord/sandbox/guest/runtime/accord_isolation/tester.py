"""Runs a function test and reports its outcome, either isolated or in the program's process.

The first argument is a JSON object with the fields of ``Options``; the others are the test's own. The report
is ``REPORT_START`` and a JSON object, which ``core.grading.function_tests`` reads. An isolated test reports
on standard error, and one without isolation on standard output.
"""

from __future__ import annotations

import builtins
import os
import sys
from json import JSONEncoder, loads
from posix import _exit, write  # a test may patch those of os

from .codec import MessagePipes
from .collection import PART_OPTION, InvalidTest
from .connection import ProgramConnection, is_program_error
from .endings import is_exit_at, is_skip_at, is_successful_exit
from .loader import Loader, WorkDir, flush_streams, print_traceback, read_file
from .names import ProgramImporter, describe_undeclared_name
from .script import OUTPUT_PATH, TEST_FILE_NAME, USUAL_IMPORTS, Script, describe_error
from .suite import SuiteFailure
from .values import Unsupported
from .watch import watch_module_uses, watch_skips, watch_test

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType, FrameType, TracebackType
    from typing import Any, NoReturn

    Report = dict[str, Any]

REPORT_START = b"\0report\0"
_HELPERS_PATH = "accord_helpers.py"
_PREPARE_NAME = "__before_program__"
"""Without isolation, a test that contains this string runs once more with it as ``__name__``, before the
program is loaded. The pytest runner then deletes the other tests from its files.
"""
_MAX_TEXT_CHARS = 1000
_EARLY_EXIT_MESSAGE = (
    "A function exited before the test had finished. Return from it instead. Only the test itself may "
    "exit, with sys.exit or unittest.main."
)


class Options:
    """How to run the test. Creating it removes the first argument from ``sys.argv``."""

    mode: str
    """One of four modes. ``plain`` runs the test in the program's process; the others isolate it.

    ``reference`` runs a trusted solution, and records the entry points and interface that the test
    needs. ``checked`` is for a test whose needs are known, and ``strict`` for one whose needs are not.
    """
    path: str
    has_files: bool
    """Whether the tests have files of their own, apart from the helpers."""
    test_modules: list[str]
    """Without isolation, the paths of the tests' Python files among the program's."""
    modules: list[str]
    entry_points: list[str]
    interface: list[str]
    write_back: bool
    part: str | None = None
    """What follows ``PART_OPTION``, if that is the last argument."""

    def __init__(self) -> None:
        vars(self).update(loads(sys.argv[1]))
        sys.argv[:2] = [self.path]
        if sys.argv[-1].startswith(PART_OPTION):
            self.part = sys.argv.pop()[len(PART_OPTION) :]

    def follows_program(self, script: Script) -> bool:
        """Return whether the test uses the program's names as if it were appended to its first module."""
        if not self.has_files and script.mentioned_names.isdisjoint(self.modules):
            return True
        return any(
            name in self.entry_points or not (name in vars(builtins) or name in USUAL_IMPORTS)
            for name in script.undefined_names
        )


class IsolatedRun:
    """Runs the test against a program in another sandbox."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._work_dir = WorkDir()
        self._pipes = MessagePipes()
        self.connection = ProgramConnection(
            self._pipes, self._work_dir, options.interface, write_back=options.write_back
        )

        self.report_fd = os.dup(2)
        output_fd = os.open(OUTPUT_PATH, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.dup2(output_fd, 1)
        os.dup2(output_fd, 2)
        os.close(output_fd)

        self._module = type(sys)("__main__")
        self._helpers: dict[str, Any] = {}
        self._importer = ProgramImporter(
            self.connection,
            options.modules,
            options.entry_points,
            self._helpers,
            is_reference=options.mode == "reference",
        )
        self._taken_names: dict[str, Any] | None = None
        """The names that the test got from the program, if it uses them without an import."""

    def run(self, script: Script) -> Report:
        def end_at_once() -> None:
            exit_with(encode_report(self._finish(script)), self.report_fd)

        self.connection.on_unsupported = end_at_once
        try:
            self._prepare(script)
            script.run(self._module, self._options.entry_points)
        except BaseException as error:  # noqa: BLE001 - whatever ends the test fails it
            if not is_successful_exit(error):
                return self._finish(script, error)
        unused = self._find_unused_program()
        if self._options.part is None:
            return self._finish(script, unused)
        report = self._finish(script)
        if report["status"] == "passed" and (script.is_skipped or unused):
            report["status"] = "skipped"
        return report

    def close(self) -> bool:
        """Undo what a finished test has set up. Return whether the program has then exited in silence."""
        self.connection.on_unsupported = lambda: None
        watch_test(None)
        os.close(self.report_fd)
        if self._importer in sys.meta_path:
            sys.meta_path.remove(self._importer)
        for name in self._importer.imported_modules:
            sys.modules.pop(name, None)
        return self._pipes.close()

    def _finish(self, script: Script, error: BaseException | None = None) -> Report:
        """Let the program exit, and return the report. ``error`` is what has ended the test."""
        connection = self.connection
        error = connection.failure or self._find_stale_name() or error
        if error and not connection.failure and (doubt := self._find_doubt(script)):
            error = Unsupported(doubt)
        connection.close(is_crash=is_program_error(error))
        report = _build_report(
            self._options, script, error, is_from_program=is_program_error(error)
        )
        if error and report["status"] == "failed":
            report.update(self._classify_failure(script, error))
        if self._options.mode == "strict" and connection.failure and connection.refused_name:
            report["message"] += f" Or add {connection.refused_name} to the test's interface."
        report["has_withheld_changes"] = connection.has_withheld_changes
        report["transfer_seconds"] = connection.transfer_seconds
        if self._options.mode == "reference":
            modules = self._importer.exports.values()
            report["obstacle"] = connection.obstacle
            report["interface"] = sorted(connection.used_interface)
            report["entry_points"] = sorted({name for module in modules for name in module.replies})
        return report

    def _classify_failure(self, script: Script, error: BaseException) -> Report:
        """Return the fields of a report that tell a program that did not load, or a test without its file."""
        if self._importer.load_error:
            return {"status": "load_failed", "message": self._importer.load_error}

        cause = error.__cause__ if isinstance(error, SuiteFailure) else error
        if is_program_error(cause):
            return {}
        if isinstance(cause, FileNotFoundError) and _names_file(script, cause):
            return {"status": "missing_file"}
        name = self._importer.missing_entry_point
        if name and isinstance(cause, (AttributeError, ImportError, NameError)):
            return {"status": "load_failed", "message": f"The program does not define {name}."}
        return {}

    def _prepare(self, script: Script) -> None:
        """Give the test its helper code and, if it uses them without an import, its entry points."""
        options = self._options
        follows_program = options.follows_program(script)
        names = vars(self._module) if follows_program else {"__name__": "__main__"}

        sys.dont_write_bytecode = True
        sys.modules["__main__"] = self._module
        if options.has_files:
            sys.path.insert(0, self._work_dir.path)
        else:
            # The test's file holds the expected values, and the program could return its path for
            # the test to read.
            os.unlink(options.path)

        watch_test(self.connection)
        if options.mode == "reference":
            watch_module_uses(self.connection, script.source, options.modules)
        sys.meta_path.insert(0, self._importer)

        if os.path.exists(_HELPERS_PATH):
            code = compile(read_file(_HELPERS_PATH), _HELPERS_PATH, "exec", dont_inherit=True)
            exec(code, names)  # noqa: S102 - this is the sandbox
            for name in options.entry_points:
                names.pop(name, None)
            self._helpers.update(names)

        if not follows_program:
            return
        exports = self._importer.load(options.modules[0], is_script=True)
        for helper in self._helpers.values():
            if type(helper) is type and helper.__module__ == "__main__":
                # Announce the class now: the program may return an instance before it has received
                # one.
                self.connection.find_type(helper)
        wanted = () if options.entry_points else script.undefined_names
        self._taken_names = self._importer.take_names(exports, wanted)
        names.update(self._taken_names)

    def _find_unused_program(self) -> Unsupported | None:
        """Return a failure if the test has passed without the program, for example with the builtin sum."""
        if self._importer.imported_modules:
            return None
        if any(exports.replies for exports in self._importer.exports.values()):
            return None
        return Unsupported("The test takes no name from the program. Set entry_points.")

    def _find_stale_name(self) -> Unsupported | None:
        """Return a failure if the program has assigned to a global variable that the test has copied."""
        for name, value in (self._taken_names or {}).items():
            exports = self._importer.exports[self._options.modules[0]]
            if not exports.has(name) or exports.get(name) is not value:
                return Unsupported(
                    f"The program assigns to its global variable {name}, which an isolated test "
                    "reads only once. Return the value from a function."
                )
        return None

    def _find_doubt(self, script: Script) -> str:
        """Return why the failed test might pass without isolation, or an empty string."""
        connection = self.connection
        if self._options.mode != "reference" and connection.obstacle:
            if self._options.mode == "checked" and connection.doubt:
                # The reference solution passed in isolation, so the message tells the submitter
                # what to change.
                return connection.doubt
            return f"{connection.obstacle} That needs a test without isolation."

        mentioned = script.mentioned_names | self._importer.mentioned_names
        if uncaught := connection.foreign_errors & mentioned:
            return (
                f"An isolated test cannot catch {min(uncaught)}. Raise a builtin error or your own."
            )

        own_files = set(os.listdir(self._work_dir.path)) - {self._options.path}
        for name in sorted(connection.missing_names):
            if name in own_files or f"{name}.py" in own_files:
                return f"The program uses {name}, which only the test has. Submit your own copy."

        if self._taken_names is None:
            return connection.doubt
        own_names = vars(self._module).keys() - self._helpers.keys() - self._taken_names.keys()
        if missing := connection.missing_names & own_names:
            return f"The program uses {min(missing)}, which only the test has. Define or import it."
        if self._options.mode == "strict" and (name := self._find_undeclared_name(script)):
            return describe_undeclared_name(name)
        return connection.doubt

    def _find_undeclared_name(self, script: Script) -> str:
        """Return a name that the test would take from the program only without isolation, if there is one."""
        exports = self._importer.exports[self._options.modules[0]]
        for name in sorted(script.undefined_names - exports.replies.keys()):
            if self._importer.has_own_copy(name):
                continue
            value = vars(self._module).get(name)
            is_other_import = name in exports.imported and type(value) in (type(sys), type(None))
            if name in exports.defined or is_other_import:
                return name
        return ""


class _PlainRun:
    """Runs the test in the program's process.

    A program that exits or skips the test fails, but one that tampers with the test can pass.
    """

    connection = None

    def __init__(self, options: Options) -> None:
        self._options = options
        self._work_dir = WorkDir()
        self.report_fd = os.dup(1)

    def run(self, script: Script) -> Report:
        # This must come before the loader is created, which lets the program's files replace any
        # module.
        if _PREPARE_NAME.encode() in script.source and not _hide_other_tests(script.code):
            return {"status": "failed", "message": "The other tests could not be hidden."}

        modules = self._options.modules
        loader = Loader(self._work_dir)
        sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # a TextIOWrapper
        if len(modules) == 1:
            loader.provide_module(modules[0])
        skips = watch_skips(
            self._is_program_file, self._is_test_file, lambda frame: _asks_to_skip(script, frame)
        )

        module = None
        try:
            follows_program = self._options.follows_program(script)
            module = loader.load(modules[0]) if follows_program else type(sys)("__main__")
            entry_points = self._options.entry_points
            if follows_program and not entry_points:
                entry_points = _list_implied_entry_points(script)
            script.run(module, entry_points)
        except BaseException as error:  # noqa: BLE001 - whatever ends the test fails it
            paths = map(_get_path, _list_traceback(error))
            is_from_program = module is None or any(map(self._is_program_file, paths))
            if is_from_program or not is_successful_exit(error):
                report = _build_report(
                    self._options, script, error, is_from_program=is_from_program
                )
                if is_from_program and isinstance(error, Exception):
                    print_traceback(error)
                    report["exit_code"] = 1
                return report
            if not self._has_asked_to_exit(script, error):
                return {"status": "failed", "message": _EARLY_EXIT_MESSAGE}

        if skips:
            return {"status": "failed", "message": "The program tried to skip or stop the test."}
        return {"status": "skipped" if script.is_skipped else "passed"}

    def _has_asked_to_exit(self, script: Script, error: BaseException) -> bool:
        """Return whether the last thing that the test's code did before ``error`` was to ask for an exit."""
        for entry in reversed(_list_traceback(error)):
            if self._is_test_file(_get_path(entry)):
                code = entry.tb_frame.f_code
                return is_exit_at(_read_source(script, code), code, entry.tb_lasti, entry.tb_lineno)
        return False

    def _is_test_file(self, path: str) -> bool:
        is_local = path == TEST_FILE_NAME or self._work_dir.has_file(path)
        return is_local and not self._is_program_file(path)

    def _is_program_file(self, path: str) -> bool:
        """Return whether a ``co_filename`` belongs to the program. Generated code counts as the program's."""
        if not self._work_dir.has_file(path):
            return path.startswith("<") and not path.startswith((TEST_FILE_NAME, "<frozen "))
        return path.rpartition(f"{self._work_dir.path}/")[2] not in self._options.test_modules


def _names_file(script: Script, error: FileNotFoundError) -> bool:
    """Return whether a test's source names a missing file. Otherwise the program may have chosen it."""
    quoted = str(error).split("'")[1::2]  # h5py has the path only in its message
    names = (
        os.path.basename(str(path)) for path in ([error.filename] if error.filename else quoted)
    )
    return any(
        os.fsencode(f"{start}{name}{end}") in script.source
        for name in names
        for start, end in ("''", '""', "/'", '/"')
    )


def _list_implied_entry_points(script: Script) -> list[str]:
    """Return the library names, such as ``deepcopy``, that must not be imported for this test.

    Common library names are normally imported for a test that lacks them. But if it lacks no other
    name, one of them must be the function under test, and an empty program would pass with the
    library's version.
    """
    if script.mentioned_names.isdisjoint(USUAL_IMPORTS):  # this check is much faster than the next
        return []
    names = script.undefined_names - vars(builtins).keys()
    if not names <= USUAL_IMPORTS.keys():
        return []
    return [name for name, (_, attribute) in USUAL_IMPORTS.items() if attribute and name in names]


def _hide_other_tests(code: CodeType) -> bool:
    """Run the test as ``_PREPARE_NAME``, in a child process so that memory keeps nothing. Return success."""
    if child := os.fork():
        return os.waitpid(child, 0)[1] == 0
    exit_code = 1
    try:
        exec(code, {"__name__": _PREPARE_NAME})  # noqa: S102 - this is the sandbox
        exit_code = 0
    finally:
        _exit(exit_code)


def _list_traceback(error: BaseException) -> list[TracebackType]:
    entries = []
    traceback = error.__traceback__
    while traceback:
        entries.append(traceback)
        traceback = traceback.tb_next
    return entries


def _get_path(entry: TracebackType) -> str:
    return entry.tb_frame.f_code.co_filename


def _read_source(script: Script, code: CodeType) -> bytes:
    """Return the source of the test's file from which ``code`` was compiled."""
    return script.source if code.co_filename == TEST_FILE_NAME else read_file(code.co_filename)


def _asks_to_skip(script: Script, frame: FrameType) -> bool:
    """Return whether a frame of the test is at a call such as ``self.skipTest``."""
    code = frame.f_code
    return is_skip_at(_read_source(script, code), code, frame.f_lasti, frame.f_lineno)


def _build_report(
    options: Options, script: Script, error: BaseException | None, *, is_from_program: bool
) -> Report:
    """Return the report for a test that has ended with ``error``, or has passed if that is None."""
    if error is None:
        return {"status": "passed"}
    if isinstance(error, Unsupported):
        return {"status": "unsupported", "message": str(error)}
    if isinstance(error, ModuleNotFoundError) and not is_from_program:
        package = str(error.name).partition(".")[0]
        if package not in options.modules and not os.path.exists(f"{package}.py"):
            message = f"The test imports {error.name}, which is not installed. Use an environment."
            return {"status": "invalid", "message": message}
    try:
        return script.explain(error, is_from_program=is_from_program)
    except BaseException:  # noqa: BLE001 - showing the program's values can raise anything
        return {"status": "failed", "message": f"The test raised {type(error).__name__}."}


def compile_test(source: bytes, options: Options, connection: ProgramConnection | None) -> Script:
    """Raises like ``Script``."""
    return Script(
        source,
        connection,
        options.modules,
        options.entry_points,
        has_files=options.has_files,
        part=options.part,
    )


def run_test(
    run: IsolatedRun | _PlainRun, options: Options, script: Script | None = None
) -> Report:
    """Run the test and return its report. Without ``script``, it is compiled from its file first."""
    try:
        script = script or compile_test(read_file(options.path), options, run.connection)
    except InvalidTest as error:
        return {"status": "invalid", "message": str(error)}
    except (OSError, SyntaxError, ValueError, RecursionError) as error:
        message = f"The test cannot be compiled: {describe_error(error)}. Correct it."
        return {"status": "invalid", "message": message}
    try:
        return run.run(script)
    except BaseException as error:  # noqa: BLE001 - without a report, the program would get another try
        return {"status": "failed", "message": f"The test ended with {describe_error(error)}."}


def encode_report(report: Report) -> bytes:
    flush_streams()
    report["message"] = report.get("message", "")[:_MAX_TEXT_CHARS]
    text = JSONEncoder(ensure_ascii=False).encode(report)
    return REPORT_START + text.encode("utf-8", "replace")


def exit_with(report: bytes, report_fd: int, exit_code: int = 0) -> NoReturn:
    write(report_fd, report)
    _exit(exit_code)


def main() -> NoReturn:
    """Run the test and report. The exit code is 1 without a report, or if the program crashed here."""
    try:
        options = Options()
        run = _PlainRun(options) if options.mode == "plain" else IsolatedRun(options)
        report = run_test(run, options)
        exit_with(encode_report(report), run.report_fd, report.get("exit_code", 0))
    finally:
        _exit(1)  # in a fork of the init, Python would go on to run main.py
