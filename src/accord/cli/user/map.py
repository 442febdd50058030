"""``accord map``: run one command on many arguments, like GNU parallel.

Jobs are tasks of an open batch, one that accepts more tasks until it is closed. They are submitted in a
sliding window, so memory never has to hold all arguments or all results.
"""

from __future__ import annotations

import base64
import collections
import enum
import hashlib
import io
import os
import re
import sys
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import msgspec
from typer import Argument, Exit, Option

from accord.cli.connection import connect, resolve_dependency_ids, wait_through_outages
from accord.cli.errors import EXIT_INTERRUPTED, EXIT_USAGE, CliError, print_error
from accord.cli.options import DEFAULT_RECONNECT_SECONDS, Quiet, Reconnect, Token, Url
from accord.cli.progress import ProgressDisplay, ProgressState, create_progress_display
from accord.cli.task_options import TaskOptions, with_task_options
from accord.cli.terminal import ProgramOutput
from accord.cli.user.batch import default_batch_name
from accord.cli.user.batch_params import batch_level_fields, build_template, names_file
from accord.cli.user.download import (
    Force,
    OutputDirectory,
    check_download_options,
    save_requested_files,
)
from accord.cli.user.run import describe_outcome, main_file_of, path_conflict_error, wait_for_input
from accord.client import AccordClientError, Batch, Client, Task, new_idempotency_key
from accord.client.batch_watcher import BatchWatcher
from accord.client.files.text import BadText, TextDecoder
from accord.client.http.json_values import to_json_value
from accord.client.model import STEP_FAILURE_STATUSES, UNFINISHED_STATUSES
from accord.core.lifecycle.admission import normalize_path
from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, strip_top_directory
from accord.core.model.shell_values import Placeholder, fill_script
from accord.ports.clock import Clock
from accord.system.clock import SystemClock

DEFAULT_MAX_IN_FLIGHT = 1000
MAX_JOBS_PER_REQUEST = 100
MAX_BUFFERED_JOBS = 10_000
"""Limits how many finished jobs wait for an earlier one before their output is printed."""
EXIT_MANY_FAILED = 101
"""The exit code if more than 100 jobs failed."""
EXIT_OTHER_ERROR = 255
"""The exit code for any error other than a failed job, as in GNU parallel."""
POLL_TIMEOUT_SECONDS = 1.0
INPUT_POLL_TIMEOUT_SECONDS = 0.25
"""The shorter timeout used while more arguments may arrive on stdin."""
CANCEL_TIMEOUT_SECONDS = 15.0
_READ_CHUNK_BYTES = 64 * 1024
_REPLACEMENT_CHARACTER = "\ufffd"
"""Stands for bytes that are not valid UTF-8."""
_PLACEHOLDER_PATTERN = re.compile(r"\{[.#]?\}")
_RECURSIVE_GLOB_HINT = "To search in subdirectories too, write: --output-files '**/*.png'."
_MAX_ARGUMENT_CHARS_SHOWN = 60
_MAX_LINE_CHARS = 1 << 20
"""How much of one line is buffered. The server refuses an argument long before that."""


class HaltPolicy(enum.StrEnum):
    """The effect of the first failure on the other jobs."""

    NOW = "now"
    SOON = "soon"


class MapJob(msgspec.Struct, frozen=True, kw_only=True):
    """One argument with its number."""

    number: int
    """The job's number, starting at 1."""
    argument: str


@contextmanager
def errors_exit_255() -> Iterator[None]:
    """Re-raise errors as CliError with exit code 255, so that they are not read as a count of failed jobs.

    Usage errors keep their exit code.
    """
    try:
        yield
    except CliError as error:
        code = EXIT_USAGE if error.exit_code == EXIT_USAGE else EXIT_OTHER_ERROR
        raise CliError(str(error), code) from error
    except (FileNotFoundError, IsADirectoryError, PermissionError) as error:
        raise CliError(f"{error.filename}: {error.strerror}", EXIT_OTHER_ERROR) from error


@errors_exit_255()
@with_task_options()
def map_(
    command: Annotated[
        str,
        Argument(
            help="A command or a source file. {} is replaced by the argument, {.} by the argument "
            "without its suffix, {#} by the number of the job."
        ),
    ],
    arguments: Annotated[
        list[str] | None,
        Argument(
            help="The arguments. If omitted or -, they are read from stdin, one per line. Arguments that "
            "name local files are uploaded."
        ),
    ] = None,
    *,
    options: TaskOptions,
    jobs: Annotated[
        int | None,
        Option(
            "--jobs",
            "-j",
            min=1,
            help="The maximum number of pending or running jobs. Default: 1000.",
        ),
    ] = None,
    keep_order: Annotated[
        bool,
        Option(
            "--keep-order/--unordered",
            "-k",
            help="Print the outputs in the order of the arguments, or as the jobs end.",
        ),
    ] = True,
    tag: Annotated[
        bool, Option("--tag", help="Print the argument before each line of its output.")
    ] = False,
    halt: Annotated[
        HaltPolicy | None,
        Option(help="At the first failure: now kills all jobs, soon starts no new ones."),
    ] = None,
    output_dir: OutputDirectory = None,
    force: Force = False,
    quiet: Quiet = False,
    reconnect: Reconnect = DEFAULT_RECONNECT_SECONDS,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a command, or a source file, once for each argument.

    If an argument names a local file, the job gets that file. Files that match --output-files are
    downloaded.

    The output of the jobs is printed job by job. The exit code is the number of failed jobs, 101 if
    more than 100 jobs failed, and 255 for any other error. Ctrl-C cancels all jobs.

    Examples:
      accord map 'echo {} | rev' one two three

      seq 1000 | accord map --jobs 50 'factor {}'

      accord map 'convert {} {.}.png' --output-files '*.png' *.jpg

      accord map main.cpp 10 20 30 --wall 10
    """
    clock = SystemClock()
    patterns = options.fields.get("outputs")
    check_download_options(patterns, output_dir, force=force)
    if options.idempotency_key is not None:
        raise CliError(
            "accord map cannot resume a run. To use --idempotency-key, use accord batch submit.",
            EXIT_USAGE,
        )
    explicit_arguments = _explicit_arguments(arguments or [])
    if explicit_arguments is None and options.stdin == "-":
        raise CliError(
            "stdin cannot be both the arguments and the input. Put the input into a file.",
            EXIT_USAGE,
        )

    task = build_base_task(command, options)
    source = ArgumentReader(explicit_arguments)

    # Refuse an argument before any job runs. Those from stdin are checked as they arrive.
    build_task = task_builder(command, task)
    for number, argument in enumerate(explicit_arguments or (), 1):
        build_task(MapJob(number=number, argument=argument))

    with connect(url, token) as client:
        wait_through_outages(client, reconnect)
        batch_fields = resolve_dependency_ids(client, batch_level_fields(options))
        batch_fields |= {
            "name": options.name or default_batch_name(command),
            "labels": options.labels,
        }
        # Set the dependencies on each task, so that they also apply to tasks that are added later.
        if "after" in batch_fields:
            task["after"] = batch_fields.pop("after")

        progress = create_progress_display(clock, quiet=quiet)
        in_flight = InFlightJobs(
            client,
            task_builder(command, client.upload_shared_content(task)),
            batch_fields,
            read_archive_checksums(task),
        )

        save_outputs = (
            partial(
                save_requested_files, client, patterns=patterns, output_dir=output_dir, force=force
            )
            if patterns
            else None
        )
        writer = JobOutputWriter(client, tag=tag, progress=progress, save_outputs=save_outputs)

        window = jobs or DEFAULT_MAX_IN_FLIGHT
        run = MapRunner(in_flight, writer, clock, window=window, keep_order=keep_order, halt=halt)
        raise Exit(run_or_cancel(run, in_flight, source, progress))


def _explicit_arguments(arguments: list[str]) -> list[str] | None:
    """Return the arguments, or None to read them from stdin. Raises CliError."""
    if arguments[:1] == [":::"]:
        return arguments[1:]
    if arguments == ["-"]:
        return None
    if not arguments and sys.stdin.isatty():
        raise CliError(
            "There are no arguments. Write them after the command, or send them to stdin, "
            "one per line.",
            EXIT_USAGE,
        )
    return arguments or None


# -- what a job runs -------------------------------------------------------------------------


def build_base_task(command: str, options: TaskOptions) -> dict[str, Any]:
    """Return the fields shared by all jobs. Raises CliError if the command is empty or invalid."""
    if not command.strip():
        raise CliError("The command is empty. Write a command.")
    task = build_template(command, options)
    if "source" not in task and task.get("execute", {}).get("command") != command:
        raise CliError(
            "The command is missing. Write a command, or name a source file.", EXIT_USAGE
        )
    return task


def task_builder(command: str, task: Mapping[str, Any]) -> Callable[[MapJob], dict[str, Any]]:
    """Return a function that builds a job's task, by filling in the command or passing the argument."""
    step = task.get("execute", {})
    if step.get("command") == command:

        def fill_command(job: MapJob) -> dict[str, Any]:
            script, variables = expand_placeholders(command, job)
            env = {"env": {**step.get("env", {}), **variables}} if variables else {}
            return {**task, "execute": {**step, "command": script, **env}}

        return fill_command

    args = step.get("args", ())
    return lambda job: {
        **task,
        "execute": {**step, "args": [*args, argument_in_sandbox(job.argument)]},
    }


def expand_placeholders(command: str, job: MapJob) -> tuple[str, dict[str, str]]:
    """Substitute the job into the command's placeholders. If there are none, append the argument.

    Returns the script and its environment variables. Raises CliError if the argument would become code.

    >>> expand_placeholders("convert {} {.}.png > {#}", MapJob(number=3, argument="a.b/c.jpg"))
    ('convert a.b/c.jpg a.b/c.png > 3', {})
    >>> expand_placeholders("echo", MapJob(number=1, argument="$HOME"))
    ('echo "${ACCORD_VALUE_ARGUMENT}"', {'ACCORD_VALUE_ARGUMENT': '$HOME'})
    """
    argument = argument_in_sandbox(job.argument)
    values = {
        "{}": ("ARGUMENT", argument),
        "{.}": ("STEM", os.path.splitext(argument)[0]),  # noqa: PTH122  # may not be a path
        "{#}": ("NUMBER", str(job.number)),
    }
    script = command if _PLACEHOLDER_PATTERN.search(command) else f"{command} {{}}"

    placeholders = []
    for match in _PLACEHOLDER_PATTERN.finditer(script):
        name, text = values[match[0]]
        placeholders.append(Placeholder(span=match.span(), text=text, name=name))
    try:
        return fill_script(script, placeholders)
    except Invalid as error:
        raise CliError(error.message, EXIT_OTHER_ERROR) from error


def argument_in_sandbox(argument: str) -> str:
    """Return the argument as the program sees it. Files outside the current directory keep only their
    name.
    """
    path = Path(argument)
    is_outside_cwd = path.is_absolute() or ".." in path.parts
    return path.name if is_outside_cwd and names_file(argument) else argument


def read_archive_checksums(task: Mapping[str, Any]) -> dict[str, int]:
    """Return the CRC-32 of each file in a task's inline archive, by the paths that it may get."""
    match task.get("source"):
        case {"zip": {"base64": str(encoded)}}:
            try:
                entries = zipfile.ZipFile(io.BytesIO(base64.b64decode(encoded))).infolist()
            except (zipfile.BadZipFile, ValueError) as error:
                raise CliError("This is not a zip file.") from error
        case _:
            return {}
    checksums = {normalize_path(e.filename): e.CRC for e in entries if not e.is_dir()}
    preset = PRESETS.get(task.get("language", ""))
    is_program = preset and preset.missing_file(task["source"].get("files", ()))
    if is_program and strip_top_directory(checksums):
        return {path.partition("/")[2]: crc for path, crc in checksums.items()} | checksums
    return checksums


def attach_argument_file(
    client: Client, task: dict[str, Any], argument: str, archive_checksums: Mapping[str, int]
) -> dict[str, Any]:
    """If the argument names a local file, return the task with that file attached.

    Raises CliError if it would replace a different file, such as the program.
    """
    if not names_file(argument):
        return task
    name = Path(argument_in_sandbox(argument)).as_posix()
    content = Path(argument).read_bytes()
    source = task.get("source") or {}
    if not isinstance(source, dict) or not source.keys() & {"files", "zip"}:
        source = {"files": {main_file_of(task["language"]): source}} if source else {}
    files = source.get("files", {})
    if name in files:
        uploaded = {"sha256": hashlib.sha256(content).hexdigest()}
        if files[name] not in (uploaded, to_json_value(content)):
            raise path_conflict_error(Path(argument), name)
        return task
    if name in archive_checksums and archive_checksums[name] != zlib.crc32(content):
        raise path_conflict_error(Path(argument), name)
    attachment = to_json_value(client.upload_if_large(content))
    return {**task, "source": {**source, "files": {**files, name: attachment}}}


# -- arguments -------------------------------------------------------------------------------


class ArgumentReader:
    """Produces jobs from a list of arguments, or lazily from the lines of a file descriptor.

    A reader thread would be simpler, but Python cannot exit while one is blocked on stdin.
    """

    def __init__(self, arguments: Sequence[str] | None, fd: int = 0) -> None:
        self.total = None if arguments is None else len(arguments)
        """The number of arguments; None for a file."""
        self.taken_count = 0
        self._fd = fd
        self._buffered: collections.deque[str] = collections.deque(arguments or ())
        self._decoder = TextDecoder("stdin")
        self._partial_line = ""
        self._at_eof = arguments is not None

    @property
    def is_exhausted(self) -> bool:
        """Whether all arguments have been taken."""
        return self._at_eof and not self._buffered

    @property
    def has_available(self) -> bool:
        """Whether an argument can be taken without blocking."""
        return self._wait_for_argument(0.0)

    def take(self, max_jobs: int, timeout: float) -> list[MapJob]:
        """Return up to ``max_jobs`` available jobs, waiting up to ``timeout`` seconds for the first."""
        jobs: list[MapJob] = []
        while len(jobs) < max_jobs and self._wait_for_argument(0.0 if jobs else timeout):
            self.taken_count += 1
            jobs.append(MapJob(number=self.taken_count, argument=self._buffered.popleft()))
        return jobs

    def _wait_for_argument(self, timeout: float) -> bool:
        while not self._buffered and not self._at_eof:
            if not wait_for_input(self._fd, timeout):
                return False
            self._read_chunk()
        return bool(self._buffered)

    def _read_chunk(self) -> None:
        data = os.read(self._fd, _READ_CHUNK_BYTES)
        text = self._decoder.decode(data, is_last=not data)
        *lines, self._partial_line = (self._partial_line + text).split("\n")
        self._buffered.extend(lines)
        if len(self._partial_line) > _MAX_LINE_CHARS:
            number = self.taken_count + len(self._buffered) + 1
            raise BadText(
                "stdin", number, "it is too long. A command with its arguments can have 32 KiB."
            )

        if not data:
            self._at_eof = True
            self._buffered.extend([self._partial_line] if self._partial_line else [])


# -- jobs in flight --------------------------------------------------------------------------


class FinishedJob(msgspec.Struct, frozen=True, kw_only=True):
    """A finished job with the id of its task."""

    job: MapJob
    task_id: str


class InFlightJobs:
    """Submits jobs to a batch and tracks them until they finish."""

    def __init__(
        self,
        client: Client,
        build_task: Callable[[MapJob], dict[str, Any]],
        batch_fields: Mapping[str, Any] | None = None,
        archive_checksums: Mapping[str, int] | None = None,
    ) -> None:
        self._client = client
        self._build_task = build_task
        self._archive_checksums = archive_checksums or {}
        self._create_request: dict[str, Any] = {
            "open": True,
            "key": new_idempotency_key(),
            **(batch_fields or {}),
        }
        self._batch: Batch | None = None
        self._watcher: BatchWatcher | None = None
        self._jobs: dict[int, MapJob] = {}
        """The unfinished jobs, keyed by index in the batch."""
        self.submitted = 0
        self.finished = 0
        self.unsuccessful = collections.Counter[str]()
        """The finished jobs that did not succeed, by display status."""

    def __len__(self) -> int:
        return len(self._jobs)

    def submit(self, jobs: Sequence[MapJob]) -> None:
        """Submit jobs. The first call creates the batch."""
        specs = [
            attach_argument_file(
                self._client, self._build_task(job), job.argument, self._archive_checksums
            )
            for job in jobs
        ]
        if self._batch is None:
            self._create_request["tasks"] = specs
            self._batch = self._client.create_batch(**self._create_request)
            self._watcher = BatchWatcher(self._client, self._batch.id)
        else:
            self._client.extend_batch(self._batch.id, specs, index=self.submitted)
        self._jobs.update(enumerate(jobs, self.submitted))
        self.submitted += len(jobs)

    def poll_finished(self, timeout: float) -> Iterator[FinishedJob]:
        """Yield the jobs that finished since the last call, then wait up to ``timeout`` seconds for more."""
        if self._watcher is None:
            return
        finished_before = self.finished
        for result in self._watcher.poll():
            if result["status"] not in UNFINISHED_STATUSES and result["index"] in self._jobs:
                self.finished += 1
                if result["verdict"] and result["status"] in STEP_FAILURE_STATUSES:
                    self.unsuccessful[result["verdict"]] += 1
                elif result["status"] != "success":
                    self.unsuccessful[result["status"]] += 1
                yield FinishedJob(job=self._jobs.pop(result["index"]), task_id=result["id"])
        if self._jobs:
            self._watcher.wait(timeout, had_results=self.finished > finished_before)

    def close(self) -> None:
        """Close the batch after the last job has been submitted."""
        if self._batch is not None:
            self._client.close_batch(self._batch.id)

    def cancel(self) -> str:
        """Cancel the batch and return a message that describes the outcome."""
        if "tasks" not in self._create_request:
            return "cancelled before the first job"
        self._client.tolerate_outages(0)
        try:
            # If creation was interrupted, repeating it with the idempotency key finds the batch.
            batch = self._batch or self._client.create_batch(**self._create_request)
            self._client.cancel_batch(batch.id)
            batch = self._client.wait_batch(batch.id, CANCEL_TIMEOUT_SECONDS)
        except (AccordClientError, TimeoutError) as error:
            where = f" in batch {self._batch.id}" if self._batch else ""
            return f"jobs may still run{where}: {error}"
        already_finished = batch.finished_count - batch.counts.get("cancelled", 0)
        return f"cancelled batch {batch.id}; jobs that had ended before: {already_finished}"


# -- what comes of them ----------------------------------------------------------------------


class JobOutputWriter:
    """Prints the output of finished jobs and saves their output files."""

    def __init__(
        self,
        client: Client,
        *,
        tag: bool,
        progress: ProgressDisplay,
        save_outputs: Callable[[Task], object] | None = None,
    ) -> None:
        self._client = client
        self._save_outputs = save_outputs
        """Downloads a task's output files. None without ``--output-files``."""
        self._tag = tag
        self._progress = progress
        self._warned_no_files = False

    def write(self, finished: FinishedJob) -> None:
        """Print a job's output, and the reason if it did not exit normally."""
        task = self._client.get(finished.task_id)
        stdout = ProgramOutput("stdout", keeps_styles=True)
        stderr = ProgramOutput("stderr", keeps_styles=True)
        streams = [("stdout", stdout), ("stderr", stderr)]
        if task.status == "compile_failed":
            streams = [("compile_stdout", stderr), ("compile_stderr", stderr)]
        for name, destination in streams:
            data = self._stream_bytes(task, name)
            if data:
                self._write_bytes(
                    tag_lines(data, finished.job.argument) if self._tag else data, destination
                )

        if self._save_outputs is not None:
            self._save_files(self._save_outputs, task, finished.job.number)
        if not task.ok:
            self._report_failure(finished.job, task)

    def _save_files(
        self, save_outputs: Callable[[Task], object], task: Task, job_number: int
    ) -> None:
        try:
            save_outputs(task)
        except CliError as error:
            with self._progress.suspended():
                print_error(f"{error} The files are still there: accord get {task.id}")
        if task.ok and not task.outputs and not self._warned_no_files:
            self._warned_no_files = True
            with self._progress.suspended():
                print_error(
                    f"job {job_number} wrote no file that matches --output-files. {_RECURSIVE_GLOB_HINT}"
                )

    def _write_bytes(self, data: bytes, destination: ProgramOutput) -> None:
        with self._progress.suspended(
            partial_line=destination.is_terminal and not data.endswith(b"\n")
        ):
            destination.write(data, is_last=True)

    def _stream_bytes(self, task: Task, stream: str) -> bytes:
        """Return the exact bytes of a stream, downloading them if the task's copy is truncated or not
        UTF-8.
        """
        text = str(getattr(task, stream))
        if task.raw.get(f"{stream}_truncated") or _REPLACEMENT_CHARACTER in text:
            return self._client.file(task.id, stream)
        return text.encode()

    def _report_failure(self, job: MapJob, task: Task) -> None:
        description = describe_outcome(task, self._client)
        if description:
            with self._progress.suspended():
                print_error(
                    f"job {job.number} ({job.argument[:_MAX_ARGUMENT_CHARS_SHOWN]}): {description}"
                )


def tag_lines(data: bytes, argument: str) -> bytes:
    r"""Return output with the argument and a tab before each line.

    >>> tag_lines(b"one\ntwo", "x")
    b'x\tone\nx\ttwo'
    """
    prefix = argument.encode() + b"\t"
    return b"".join(prefix + line for line in data.splitlines(keepends=True))


class MapRunner:
    """Keeps the window of in-flight jobs full and prints their output in the requested order."""

    def __init__(
        self,
        in_flight: InFlightJobs,
        writer: JobOutputWriter,
        clock: Clock,
        *,
        window: int = DEFAULT_MAX_IN_FLIGHT,
        keep_order: bool = True,
        halt: HaltPolicy | None = None,
    ) -> None:
        self._in_flight = in_flight
        self._writer = writer
        self._clock = clock
        self._window = window
        self._min_chunk_size = max(1, min(MAX_JOBS_PER_REQUEST, window // 4))
        self._keep_order = keep_order
        self._halt = halt
        self._reorder_buffer: dict[int, FinishedJob] = {}
        """Jobs that finished out of order, keyed by job number."""
        self._next_to_write = 1
        self._started_at = clock.monotonic()

    @property
    def _is_halted(self) -> bool:
        return self._halt is not None and self._in_flight.unsuccessful.total() > 0

    def run(self, source: ArgumentReader, progress: ProgressDisplay) -> int:
        """Run all jobs and return the number that failed."""
        while True:
            self._submit_next_chunk(source)
            if not self._in_flight and (source.is_exhausted or self._is_halted):
                break
            for finished in self._in_flight.poll_finished(self._poll_timeout(source)):
                self._handle_finished(finished)
                progress.update(self.progress_state(source))
            if self._is_halted and self._halt is HaltPolicy.NOW:
                return self._abort()
            progress.update(self.progress_state(source))
        self._in_flight.close()
        return self._in_flight.unsuccessful.total()

    def _submit_next_chunk(self, source: ArgumentReader) -> None:
        """Submit a chunk of jobs if there is capacity. Wait for input only if nothing is in flight."""
        capacity = min(
            self._window - len(self._in_flight), MAX_BUFFERED_JOBS - len(self._reorder_buffer)
        )
        if source.is_exhausted or self._is_halted or capacity < self._min_chunk_size:
            return
        jobs = source.take(
            min(capacity, MAX_JOBS_PER_REQUEST), 0.0 if self._in_flight else POLL_TIMEOUT_SECONDS
        )
        if jobs:
            self._in_flight.submit(jobs)

    def _poll_timeout(self, source: ArgumentReader) -> float:
        """Return how many seconds to wait for results: 0 if more jobs can start, less if input may arrive."""
        if (
            source.is_exhausted
            or self._is_halted
            or self._window - len(self._in_flight) < self._min_chunk_size
        ):
            return POLL_TIMEOUT_SECONDS
        return 0.0 if source.has_available else INPUT_POLL_TIMEOUT_SECONDS

    def _handle_finished(self, finished: FinishedJob) -> None:
        if not self._keep_order:
            self._writer.write(finished)
            return
        self._reorder_buffer[finished.job.number] = finished
        while self._next_to_write in self._reorder_buffer:
            self._writer.write(self._reorder_buffer.pop(self._next_to_write))
            self._next_to_write += 1

    def _abort(self) -> int:
        """Cancel the running jobs, and print the output of those that had already finished."""
        print_error(f"a job failed; {self._in_flight.cancel()}")
        for number in sorted(self._reorder_buffer):
            self._writer.write(self._reorder_buffer.pop(number))
        return self._in_flight.unsuccessful.total()

    def progress_state(self, source: ArgumentReader) -> ProgressState:
        in_flight = self._in_flight
        total = in_flight.submitted if source.total is None else source.total
        elapsed = self._clock.monotonic() - self._started_at
        rate = in_flight.finished / elapsed if elapsed else 0.0
        total_is_final = source.total is not None or source.is_exhausted
        return ProgressState(
            total=total,
            finished=in_flight.finished,
            unsuccessful=dict(in_flight.unsuccessful),
            rate=rate,
            eta=(total - in_flight.finished) / rate if rate and total_is_final else None,
            total_is_final=total_is_final,
        )


def run_or_cancel(
    run: MapRunner, in_flight: InFlightJobs, source: ArgumentReader, progress: ProgressDisplay
) -> int:
    """Run all jobs and return the exit code. On an interrupt or error, cancel the remaining jobs."""
    try:
        failed = run.run(source, progress)
        progress.finish(run.progress_state(source) if source.taken_count else None)
        return min(failed, EXIT_MANY_FAILED)
    except (KeyboardInterrupt, BrokenPipeError) as error:
        progress.finish(None)
        print_error(in_flight.cancel())
        if isinstance(error, BrokenPipeError):
            raise
        return EXIT_INTERRUPTED
    except (AccordClientError, CliError, OSError) as error:
        progress.finish(None)
        raise CliError(
            f"{error}{_cancel_after_error(in_flight, error)}", EXIT_OTHER_ERROR
        ) from error


def _cancel_after_error(in_flight: InFlightJobs, error: Exception) -> str:
    """Cancel any submitted jobs and describe the outcome. Return an empty string if no job can have
    been submitted.
    """
    refused = isinstance(error, AccordClientError) and not error.retryable
    if not in_flight.submitted and (refused or isinstance(error, CliError)):
        return ""
    return f" Submitted jobs: {in_flight.cancel().rstrip('.')}."
