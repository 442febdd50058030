"""``accord run``: run one program as if it were a local process."""

from __future__ import annotations

import io
import os
import select
import stat
import sys
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from typer import Argument, Exit

from accord.cli.connection import (
    connect,
    has_local_server,
    resolve_dependency_ids,
    wait_through_outages,
)
from accord.cli.errors import EXIT_INTERRUPTED, EXIT_UNAVAILABLE, EXIT_USAGE, CliError, print_error
from accord.cli.local_toolchains import list_local_presets
from accord.cli.options import (
    DEFAULT_RECONNECT_SECONDS,
    NO_SANDBOX_SETTINGS,
    Reconnect,
    Token,
    UnsafeNoSandbox,
    Url,
)
from accord.cli.server_extra import has_server_extra, server_extra_hint
from accord.cli.task_fields import merge_fields
from accord.cli.task_options import TaskOptions, with_task_options
from accord.cli.terminal import ProgramOutput
from accord.cli.user.download import (
    Force,
    OutputDirectory,
    TaskFiles,
    check_download_options,
    save_requested_files,
)
from accord.cli.user.hints import suggest_fix
from accord.client import (
    AccordClientError,
    Client,
    Conflict,
    Event,
    Task,
    Unavailable,
    Unreachable,
    Unschedulable,
)
from accord.client.files.links import check_link
from accord.client.specs import path_in_sandbox
from accord.core.lifecycle.admission import normalize_path
from accord.core.model.errors import Invalid
from accord.core.model.languages import (
    Preset,
    language_from_files,
    language_from_suffix,
    parse_language,
    strip_top_directory,
)
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from accord.system.linux_constants import SIGNAL_NAMES

if TYPE_CHECKING:
    from accord.cli.user.in_process import FinishedTask

EXIT_COMPILE_FAILED = 65
EXIT_TIME_LIMIT = 124
EXIT_MEMORY_LIMIT = 137
EXIT_OTHER_FAILURE = 1
_STDIN_TIMEOUT_SECONDS = 5.0
"""How long to wait for the first byte on stdin if ``--stdin`` was not given."""
_EXCLUDED_DIRECTORIES = frozenset({".git", ".venv", "__pycache__", "node_modules"})
"""The subdirectories that are skipped when a directory is uploaded."""
_LIMIT_EXIT_CODES: Mapping[str, int] = {
    "time_limit": EXIT_TIME_LIMIT,
    "memory_limit": EXIT_MEMORY_LIMIT,
}
_CHECKING_FIELDS = frozenset({"expected", "check", "cases", "interactor"})
"""The submission fields that make a task check its output. Output that is checked is not streamed."""
_STDERR_BY_VERDICT = {"compile_error": "compile_stderr", "runtime_error": "stderr"}
"""The file with the error messages, for the verdicts that may get a hint."""

ProgramFile = Annotated[
    str, Argument(help="A source file, a directory, a .zip file, or - for stdin.")
]
ProgramArguments = Annotated[
    list[str] | None,
    Argument(metavar="[-- ARGUMENTS...]", help="The program's arguments.", show_default=False),
]


@with_task_options()
def run(
    file: ProgramFile,
    arguments: ProgramArguments = None,
    *,
    options: TaskOptions,
    output_dir: OutputDirectory = None,
    force: Force = False,
    reconnect: Reconnect = DEFAULT_RECONNECT_SECONDS,
    unsafe_no_sandbox: UnsafeNoSandbox = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a program, print its output, and exit with its exit code.

    Other exit codes: 65 if it does not compile, 124 for the time limit, 137 for the memory limit, 1
    for any other limit, and 128+n if signal n killed it. A line on stderr gives the reason.

    With --expected or --cases, the exit code is 1 if the output is wrong. With --quorum,
    the output is printed when the results agree. If they do not agree, the exit code is 1.

    Files that match --output-files are downloaded when the program ends.

    If no server is running on this machine, this command runs the sandbox itself. For options that
    need a scheduler, such as --quorum, it starts a temporary server. Ctrl-C cancels the program.

    Examples:
      accord run main.cpp --stdin input.txt --wall 10 --memory 256M

      seq 5 | accord run main.py -- --verbose 10

      echo 'print(6*7)' | accord run - -l python

      accord run main.py --stdin 1.in --expected 1.out --compare tokens

      accord run project/ -l java

      accord run plot.py --file data.csv --file fonts/ --output-files '*.png'

      accord run main.cpp --quorum 2 --comparator lines --set redundancy.distinct=none
    """
    if unsafe_no_sandbox and url is not None:
        message = (
            "--unsafe-no-sandbox runs the program here, but a server is chosen. Leave out --url, or "
            "see: accord config show url"
        )
        raise CliError(message, EXIT_USAGE)

    overrides = NO_SANDBOX_SETTINGS if unsafe_no_sandbox else {}
    patterns = options.fields.get("outputs")
    check_download_options(patterns, output_dir, force=force)
    piped = options.stdin is None and file != "-" and _has_piped_stdin()
    fields = submission_fields(file, options, "-" if piped else options.stdin, arguments)
    fields["live"] = not fields.keys() & _CHECKING_FIELDS

    def finish(task: Task, files: TaskFiles, exit_code: int) -> Exit:
        if task.verdict in _STDERR_BY_VERDICT:
            errors = files.file(task.id, _STDERR_BY_VERDICT[task.verdict]).decode(errors="replace")
            program = None if file == "-" else Path(file)
            has_input = bool(fields.keys() & {"stdin", "cases", "interactor"})
            if hint := suggest_fix(errors, program, options.files or (), has_input=has_input):
                print_error(hint)
        if patterns and exit_code != EXIT_INTERRUPTED:
            saved = save_requested_files(files, task, patterns, output_dir, force=force)
            if not saved and task.ok:
                print_error("the program wrote no file that matches --output-files")
        return Exit(exit_code)

    has_server = url is not None or (not unsafe_no_sandbox and has_local_server())
    if not has_server:
        with _run_in_process(fields, overrides) as finished:
            if finished is not None:
                task = finished.task
                raise finish(task, finished, _report(task, finished, describe_verdict(task)))

    with connect(url, token) if has_server else _start_temporary_server(overrides) as client:
        task = client.submit(**resolve_dependency_ids(client, fields))
        wait_through_outages(client, reconnect if has_server else 0)
        try:
            exit_code = follow_task(client, task.id)
            if (patterns or exit_code) and exit_code != EXIT_INTERRUPTED:
                task = client.get(task.id)
            raise finish(task, client, exit_code)
        except Unschedulable as error:
            code = EXIT_OTHER_FAILURE if client.get(task.id).results_differ else EXIT_UNAVAILABLE
            with suppress(Conflict):  # the task has just ended
                client.cancel(task.id)
            raise CliError(f"{error.message} The task was cancelled.", code) from error
        except (Unreachable, Unavailable) as error:
            message = (
                f"{error.message} Task {task.id} is not lost. See it later: accord show {task.id}"
            )
            raise CliError(message, EXIT_UNAVAILABLE) from error


def submission_fields(
    file: str, options: TaskOptions, stdin: str | None, arguments: list[str] | None = None
) -> dict[str, Any]:
    """Return the arguments of ``Client.submit`` for a program.

    Raises CliError if the language is unknown, and OSError if a file cannot be read.
    """
    if arguments and options.args:
        raise CliError("Give the arguments either with --arg or after --, not both.", EXIT_USAGE)
    args = arguments or options.args
    program = program_fields(
        file, options.language, stdin, args, options.commands, files=options.files or ()
    )
    return {
        **merge_fields(program, options.fields),
        "name": options.name or program["name"],
        "labels": options.labels,
        "key": options.idempotency_key,
    }


def _has_piped_stdin() -> bool:
    """Return whether input is piped or redirected to stdin.

    Many programs start their children with a pipe that they never write to, so the wait is short.
    """
    try:
        mode = os.fstat(0).st_mode
    except OSError:  # stdin is closed
        return False
    if not (stat.S_ISFIFO(mode) or stat.S_ISREG(mode) or stat.S_ISSOCK(mode)):
        return False
    if wait_for_input(0, _STDIN_TIMEOUT_SECONDS):
        return True
    print_error("no input came, so the program gets none. To wait for it, use: --stdin -")
    return False


def wait_for_input(fd: int, timeout: float) -> bool:
    """Wait up to ``timeout`` seconds until reading would not block, and return whether it would not.

    On Windows only sockets can be polled, so the result is True and the read does the waiting.
    """
    return sys.platform == "win32" or bool(select.select([fd], [], [], timeout)[0])


@contextmanager
def _run_in_process(
    fields: Mapping[str, Any], overrides: Mapping[str, Any]
) -> Iterator[FinishedTask | None]:
    """Run a task here and copy its output. Yield None if it needs a server, which also retries failures."""
    if not has_server_extra():
        raise CliError(
            "No server of yours is running here. Specify one with --url or ACCORD_URL. Running a program "
            f"without a server needs the server extra. {server_extra_hint()}",
            EXIT_UNAVAILABLE,
        )
    from accord.cli.local_sandbox import offer_unsafe_option
    from accord.cli.user import in_process

    if not in_process.can_run(fields):
        yield None
        return
    writer = OutputWriter()
    with offer_unsafe_option(), ExitStack() as stack:
        try:
            running = in_process.run_task(fields, writer.write, overrides=overrides)
            finished = stack.enter_context(running)
        except KeyboardInterrupt:
            print_error("cancelled")
            raise
        if finished is not None:
            writer.write_remaining(finished.task, finished)
        yield finished


@contextmanager
def _start_temporary_server(overrides: Mapping[str, Any]) -> Iterator[Client]:
    from accord.cli.admin.launcher import temporary_server
    from accord.cli.local_sandbox import offer_unsafe_option

    with (
        offer_unsafe_option(),
        temporary_server(overrides) as (url, secret),
        connect(url, secret) as client,
    ):
        yield client


def program_fields(
    file: str,
    language: str | None,
    stdin: str | None,
    args: list[str] | None,
    commands: Mapping[str, str] | None = None,
    *,
    files: Sequence[Path] = (),
) -> dict[str, Any]:
    """Return the submission fields for a source file, directory or zip archive, and extra ``files``.

    A program with explicit ``commands`` needs no language. Raises CliError if the language is
    unknown or two files need the same path, and OSError if a file cannot be read.
    """
    if file == "-" and stdin == "-":
        raise CliError(
            "stdin cannot be both the source and the input. Put one of them into a file."
        )
    if file != "-":
        Path(file).stat()  # report a missing file before an unknown language

    archive = read_as_zip(Path(file))
    if archive is None:
        language = language or detect_language(file)
    elif not commands:
        language = language or _detect_archive_language(archive)
    if language is None and not (file != "-" and commands):
        raise CliError(
            f"The language of {file} is unknown. Specify it with --language, such as -l python."
        )

    fields: dict[str, Any] = {"args": args or (), **(language_fields(language) if language else {})}
    fields |= {"source": read_file_or_stdin(file)} if archive is None else {"archive": archive}
    if commands and archive is None and file != "-":
        fields |= _name_source(Path(file), fields["source"], language, commands)
    fields["name"] = "" if file == "-" else Path(file).resolve().name
    if stdin is not None:
        fields["stdin"] = read_file_or_stdin(stdin)
    return with_files({**fields, **(commands or {})}, files)


def _name_source(
    file: Path, content: bytes, language: str | None, commands: Mapping[str, str]
) -> dict[str, Any]:
    """Return the fields that give a source file its own path, where default commands also find it.

    The server cannot do the latter once ``--file`` has added other files.
    """
    path = path_in_sandbox(file).as_posix()
    fields: dict[str, Any] = {"source": {path: content}}
    if language is None or commands.keys() == {"compile", "execute"}:
        return fields

    preset = _find_preset(language)
    if "execute" not in commands:
        fields["execute"] = preset.run_command(path)
    elif preset.compile and not preset.compiles_in_place(path):
        fields["source"][preset.file] = content
    return fields


def detect_language(file: str) -> str | None:
    """Guess the language from a file name. Languages that the user has added on this machine count too."""
    if language := language_from_suffix(file):
        return language
    return next((p.name for p in list_local_presets().values() if file.endswith(p.suffixes)), None)


def main_file_of(language: str) -> str:
    """Return the name that a language gives to a single source file. Raises Invalid if it is unknown."""
    return _find_preset(language).file


def _find_preset(language: str) -> Preset:
    try:
        return parse_language(language, list_local_presets)[0]
    except Invalid as error:
        hint = "If only the server has the language, give a directory with all files."
        raise Invalid(f"{error.message}. {hint}", field="language") from error


def with_files(fields: dict[str, Any], paths: Sequence[Path]) -> dict[str, Any]:
    """Return the submission fields with extra files for the working directory.

    Raises CliError if two different files need the same path, and OSError.
    """
    if not paths:
        return fields
    source = fields.get("source", {})
    if not isinstance(source, dict):
        source = {main_file_of(fields["language"]): source}
    placed = _place_files(paths)
    for name in source.keys() & placed.keys():
        if placed[name].read_bytes() != source[name]:
            raise path_conflict_error(placed[name], name)
    updated = dict(fields)
    directories = {path: path_in_sandbox(path) for path in paths if path.is_dir()}
    # Do not add to the program's archive: its files may be inside a top directory, which is
    # stripped.
    if directories and "archive" not in fields:
        updated["archive"] = _zip_files(_walk_files(directories))
        placed = _place_files([path for path in paths if path not in directories])
    files = {name: file.read_bytes() for name, file in placed.items()} | source
    return {**updated, "source": files} if files else updated


def _place_files(paths: Sequence[Path]) -> dict[str, Path]:
    """Return the local files by their paths in the sandbox. Raises CliError if two need the same one."""
    placed: dict[str, Path] = {}
    for path in paths:
        root = {path: path_in_sandbox(path)}
        for file, destination in _walk_files(root) if path.is_dir() else root.items():
            name = destination.as_posix()
            if name in placed and placed[name].read_bytes() != file.read_bytes():
                raise path_conflict_error(file, name)
            placed[name] = file
    return placed


def path_conflict_error(file: Path, name: str) -> CliError:
    """Return the error for a local file whose path in the sandbox, ``name``, belongs to another file."""
    return CliError(
        f"{file} cannot be sent, because your program or another file is called {name} in the "
        "sandbox. Rename it, or put it into a subdirectory of the current directory.",
        EXIT_USAGE,
    )


def read_as_zip(path: Path) -> bytes | None:
    """Zip a directory or read a zip file. Return None for any other file."""
    if not path.is_dir():
        return path.read_bytes() if path.suffix.lower() == ".zip" else None
    return _zip_files(_walk_files({path: Path()}))


def _walk_files(directories: Mapping[Path, Path]) -> Iterator[tuple[Path, Path]]:
    """Yield ``(local path, destination)`` for each file. Raises CliError if a link leaves its directory."""
    for root, destination in directories.items():
        for directory, subdirectories, names in os.walk(root):
            subdirectories[:] = sorted(
                name for name in subdirectories if name not in _EXCLUDED_DIRECTORIES
            )
            for file in (Path(directory, name) for name in sorted(names)):
                if not file.is_file():
                    continue
                try:
                    check_link(file, root)
                except ValueError as error:
                    raise CliError(str(error)) from error
                yield file, destination / file.relative_to(root)


def _zip_files(files: Iterable[tuple[Path, Path]]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
        for file, destination in files:
            archive.write(file, destination)
    return buffer.getvalue()


def _detect_archive_language(zip_bytes: bytes) -> str | None:
    try:
        with zipfile.ZipFile(io.BytesIO(zip_bytes)) as archive:
            paths = [normalize_path(name) for name in archive.namelist() if not name.endswith("/")]
    except zipfile.BadZipFile as error:
        raise CliError("This is not a zip file.") from error
    return language_from_files(strip_top_directory(paths)) or language_from_files(paths)


def language_fields(language: str) -> dict[str, Any]:
    """Return the submission fields for ``LANGUAGE`` or ``LANGUAGE@VERSION``.

    >>> language_fields("python@3.11")
    {'language': 'python', 'requires': {'language_version': '3.11'}}
    """
    name, _, version = language.partition("@")
    requirement = {"requires": {"language_version": version}} if version else {}
    return {"language": name, **requirement}


def read_file_or_stdin(file: str) -> bytes:
    """Return the content of a file, or of stdin for ``-``."""
    if file != "-":
        return Path(file).read_bytes()
    if sys.stdin.isatty():
        print_error("reading from the terminal. End with Ctrl-D")
    return sys.stdin.buffer.read()


class OutputWriter:
    """Writes each byte of a task's stdout and stderr to this process's, once and in order."""

    def __init__(self, *, keeps_styles: bool = True) -> None:
        self._destinations = {
            "stdout": ProgramOutput("stdout", keeps_styles=keeps_styles),
            "stderr": ProgramOutput("stderr", keeps_styles=keeps_styles),
        }
        self._bytes_written = {"stdout": 0, "stderr": 0}
        self._attempt: int | None = None

    def write(self, stream: str, attempt: int | None, offset: int, data: bytes) -> None:
        """Write the part of a chunk that continues the stream. Other streams are ignored."""
        if stream not in self._bytes_written:
            return
        if self._attempt not in (None, attempt):
            self._start_again()
        self._attempt = attempt
        written = self._bytes_written[stream]
        if offset <= written:
            self._append(stream, data[written - offset :])

    def _start_again(self) -> None:
        """Tell the user that the program runs again, so its output so far does not count."""
        if any(self._bytes_written.values()):
            print_error("the machine was lost, so the program starts again")
        self._bytes_written = dict.fromkeys(self._bytes_written, 0)

    def write_remaining(self, task: Task, files: TaskFiles) -> None:
        """Write the rest from a done task's result, because live output may lag or have gaps."""
        if task.verdict is not None and task.status != "compile_failed":
            for stream, written in self._bytes_written.items():
                self._append(stream, files.file(task.id, stream, written), is_last=True)

    def _append(self, stream: str, data: bytes, *, is_last: bool = False) -> None:
        self._destinations[stream].write(data, is_last=is_last)
        self._bytes_written[stream] += len(data)


class OutputStreamer:
    """Copies a task's stdout and stderr from a server to this process's, as they arrive."""

    def __init__(self, client: Client, task_id: str, *, keeps_styles: bool = True) -> None:
        self._client = client
        self._task_id = task_id
        self._writer = OutputWriter(keeps_styles=keeps_styles)

    def copy_available(self) -> None:
        """Copy the output produced so far."""
        for event in self._client.events(self._task_id):
            self._handle_event(event)
            if event.id:  # caught up with the existing output
                return

    def copy_until_done(self) -> Task:
        """Copy output until the task is done, and return the task.

        If the task runs redundantly on several executors, its output is only copied at the end,
        after the results have been compared.
        """
        if self._client.get(self._task_id).target_replicas < 2:
            for event in self._client.events(self._task_id):
                self._handle_event(event)
        task = self._client.wait(self._task_id)
        self._writer.write_remaining(task, self._client)
        return task

    def _handle_event(self, event: Event) -> None:
        self._writer.write(event.stream, event.replica, event.offset, event.data)


def follow_task(client: Client, task_id: str) -> int:
    """Stream a task's output and return its exit code. Ctrl-C or a broken pipe cancels the task."""
    try:
        task = OutputStreamer(client, task_id).copy_until_done()
        return _report(task, client, describe_outcome(task, client))
    except (KeyboardInterrupt, BrokenPipeError) as error:
        _cancel_and_wait(client, task_id)
        if isinstance(error, BrokenPipeError):
            raise
        return EXIT_INTERRUPTED


def _cancel_and_wait(client: Client, task_id: str) -> None:
    client.tolerate_outages(0)
    try:
        client.cancel(task_id)
        client.wait(task_id, 10.0)
        print_error("cancelled")
    except Conflict:
        print_error("interrupted after the end of the program")
    except (AccordClientError, TimeoutError) as error:
        print_error(f"interrupted; task {task_id} may still run: {error}")


def _report(task: Task, files: TaskFiles, description: str) -> int:
    """Return the exit code for a done task. Print its compile error and description, if it has them."""
    was_announced = isinstance(files, Client) and files.is_unsandboxed  # on connecting
    notice = WEAK_ISOLATION_NOTICES.get(task.isolation or "")
    if notice and not was_announced and not task.sandbox_advice:
        print_error(notice)
    if _has_compile_error(task):
        _print_compiler_output(task, files)
    if description:
        print_error(description)
    if task.sandbox_advice:
        print_error(task.sandbox_advice)
    return exit_code_of(task)


def _has_compile_error(task: Task) -> bool:
    return task.status == "compile_failed" and task.verdict == "compile_error"


def describe_outcome(task: Task, client: Client) -> str:
    """Describe how a task ended. Return an empty string if the program simply exited."""
    if task.status == "cancelled":
        return "the task was cancelled"
    return client.explain(task.id) if task.verdict is None else describe_verdict(task)


def describe_verdict(task: Task) -> str:
    """Describe how a task that has a verdict ended. Return an empty string if the program simply exited."""
    if _has_compile_error(task):
        reason = f", because it hit the limit {task.limit}" if task.limit else ""
        return f"the program does not compile{reason}"
    failed = [case for case in task.cases if case.verdict == task.verdict != "ok"]
    if not failed:
        return _describe_end(task) or format_score(task)
    case = min(failed, key=lambda case: case.number)
    description = _describe_end(task) or (task.verdict or "").replace("_", " ")
    return f"test case {case.name or case.number}: {description} ({format_score(task)})"


def _describe_end(task: Task) -> str:
    verdict = task.verdict or ""
    # Without a limit of the step, the output files have exceeded one, and the feedback says which.
    if verdict.endswith("_limit") and (task.limit or task.feedback is None):
        return _describe_exceeded_limit(task)
    if task.signal is not None:
        return f"the program was killed by {_signal_name(task.signal)}"
    if task.feedback is not None:
        return f"{verdict.replace('_', ' ')}: {task.feedback.message}"
    return ""


def format_score(task: Task) -> str:
    """Format the score, such as ``7 of 10 points``. Return an empty string if there is none."""
    if task.score is None or task.max_score is None:
        return ""
    return f"{task.score:g} of {task.max_score:g} points"


def exit_code_of(task: Task) -> int:
    """Return the command's exit code for a done task: the program's own, if it has one."""
    if _has_compile_error(task):
        return EXIT_COMPILE_FAILED
    if task.status == "cancelled":
        return EXIT_INTERRUPTED
    if task.verdict is None or task.verdict.endswith("_limit"):
        return _LIMIT_EXIT_CODES.get(task.verdict or "", EXIT_OTHER_FAILURE)
    if task.signal is not None:
        return 128 + task.signal
    if task.feedback is not None:
        return EXIT_OTHER_FAILURE
    if task.exit_code is None:  # a student does not see that of a hidden test case
        return 0 if task.status == "success" else EXIT_OTHER_FAILURE
    return task.exit_code


def _print_compiler_output(task: Task, files: TaskFiles) -> None:
    stderr = ProgramOutput("stderr", keeps_styles=True)
    for stream in ("compile_stdout", "compile_stderr"):
        stderr.write(files.file(task.id, stream), is_last=True)


def _describe_exceeded_limit(task: Task) -> str:
    step = "the compiler" if task.status == "compile_failed" else "the program"
    limit_suffix = f" ({task.limit})" if task.limit else ""
    if task.verdict == "disk_limit" and task.status != "compile_failed":
        limit_suffix += ". For more space, raise limits.disk"
    return f"{step} hit the {(task.verdict or '').replace('_', ' ')}{limit_suffix}"


def _signal_name(number: int) -> str:
    """Return the name that a signal has on the executor, whatever this machine calls that number.

    >>> _signal_name(7), _signal_name(31), _signal_name(40)
    ('SIGBUS', 'SIGSYS', 'signal 40')
    """
    return f"SIG{SIGNAL_NAMES[number]}" if number in SIGNAL_NAMES else f"signal {number}"
