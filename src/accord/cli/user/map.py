"""``accord map``: one command on many arguments, in the habit of GNU parallel.

The jobs are the tasks of an open batch, added while there is room in flight, so that neither the
arguments nor the results are ever all in memory.
"""

from __future__ import annotations

import collections
import enum
import os
import re
import select
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import msgspec
from typer import Argument, Exit, Option

from accord.cli.connection import connect
from accord.cli.errors import INTERRUPTED, USAGE, CliError, complain
from accord.cli.options import (
    LIMITS,
    QUORUM,
    Asked,
    Files,
    Keep,
    Labels,
    Language,
    Name,
    Quiet,
    Token,
    Url,
    given,
    labels,
    takes,
)
from accord.cli.progress import Display, ProgressState, display
from accord.cli.user.batch import named
from accord.cli.user.batch_params import template
from accord.cli.user.download import Force, save
from accord.cli.user.run import described
from accord.client import AccordClientError, Batch, Client, Task, fresh_key
from accord.client.batch_watcher import Following
from accord.client.model import OPEN
from accord.client.specs import plain
from accord.clock import SystemClock
from accord.core.model.languages import preset
from accord.ports.clock import Clock

WINDOW = 1000
"""The default number of jobs in flight."""
PORTION = 100
"""The highest number of jobs that one call adds."""
SPAN = 10_000
"""The highest number of jobs from the first one that is not written yet to the last one that began."""
MANY_FAILED = 101
"""The exit code for more than 100 failed jobs."""
BROKEN = 255
"""The exit code if anything but a job went wrong, as in GNU parallel."""
LONGEST_WAIT = 1.0
"""Seconds for which the oldest job is waited for before the others are looked at."""
INPUT_WAIT = 0.25
"""Seconds for which it is waited for where arguments may come meanwhile."""
PATIENCE = 15.0
"""Seconds that a cancellation may take."""
_PIECE = 64 * 1024
"""Bytes of arguments that are read at once."""
_REPLACED = "\ufffd"
"""The character that replaces bytes that are no text."""
_PLACES = re.compile(r"\{[.#]?\}")
_PATTERNS = "To search in folders too, write: --keep '**/*.png'."
_SHOWN = 60
"""Characters of an argument that a complaint shows."""


class Halt(enum.StrEnum):
    """The effect of the first failure on the other jobs."""

    NOW = "now"
    SOON = "soon"


class MapJob(msgspec.Struct, frozen=True, kw_only=True):
    """One argument with its number."""

    number: int
    """The first one is 1."""
    argument: str


@takes("environment", "public", *LIMITS, *QUORUM)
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
            help="The arguments. Without arguments, or with -, each line of stdin is one. Files that "
            "they name are sent along."
        ),
    ] = None,
    jobs: Annotated[
        int | None,
        Option(
            "--jobs", "-j", min=1, help="How many jobs wait or run at the same time. Default: 1000."
        ),
    ] = None,
    keep_order: Annotated[
        bool,
        Option(
            "--keep-order/--as-it-comes",
            "-k",
            help="Print the outputs in the order of the arguments, or as the jobs end.",
        ),
    ] = True,
    tag: Annotated[
        bool, Option("--tag", help="Print the argument before each line of its output.")
    ] = False,
    halt: Annotated[
        Halt | None,
        Option(help="At the first failure: now kills all jobs, soon starts no new ones."),
    ] = None,
    files: Files = None,
    keep: Keep = None,
    into: Annotated[Path, Option("-o", help="The folder for kept files.")] = Path(),
    force: Force = False,
    language: Language = None,
    name: Name = None,
    label: Labels = None,
    *,
    asked: Asked,
    quiet: Quiet = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a command, or a source file, once for each argument.

    If an argument is the name of a file here, the job gets the file. With --keep, files that the jobs
    write are saved here.

    The output of the jobs is printed job by job. The exit code is the number of failed jobs, 101 if
    more than 100 jobs failed, and 255 for any other error. Ctrl-C cancels all jobs.

    Examples:
      accord map 'echo {} | rev' one two three

      seq 1000 | accord map --jobs 50 'factor {}'

      accord map 'convert {} {.}.png' --keep '*.png' *.jpg

      accord map main.cpp 10 20 30 --wall 10
    """
    clock = SystemClock()
    with no_count():
        task = job_task(command, language, asked.get("limits", {}), files)
        task |= {n: v for n, v in asked.items() if n != "limits"} | given(outputs=keep)
        source = Arguments(_given(arguments or []))
        about = {"name": name or named(command), "labels": labels(label)}
    with no_count(), connect(url, token) as client:
        shown = display(clock, quiet=quiet)
        flight = Flight(client, maker(command, client.sharing(task)), about)
        home = partial(save, client, folder=into, force=force) if keep else None
        writer = Writer(client, tag=tag, shown=shown, home=home)
        window = jobs or WINDOW
        run = MapRun(flight, writer, clock, window=window, keep_order=keep_order, halt=halt)
        raise Exit(guarded(run, flight, source, shown))


@contextmanager
def no_count() -> Iterator[None]:
    """Whatever fails in here is not taken for a number of failed jobs, save for a wrong command
    line. Raises CliError.
    """
    try:
        yield
    except CliError as error:
        code = USAGE if error.exit_code == USAGE else BROKEN
        raise CliError(str(error), code) from error
    except (FileNotFoundError, IsADirectoryError, PermissionError) as error:
        raise CliError(f"{error.filename}: {error.strerror}", BROKEN) from error


def _given(arguments: list[str]) -> list[str] | None:
    """Return the arguments, or None to read them from stdin. Raises CliError."""
    if arguments[:1] == [":::"]:
        return arguments[1:]
    if arguments == ["-"]:
        return None
    if not arguments and sys.stdin.isatty():
        raise CliError(
            "There are no arguments. Write them after the command, or send them to stdin, "
            "one per line.",
            USAGE,
        )
    return arguments or None


# -- what a job runs -------------------------------------------------------------------------


def job_task(
    command: str,
    language: str | None = None,
    limits: Mapping[str, float] | None = None,
    files: Sequence[Path] | None = None,
) -> dict[str, Any]:
    """Return what the tasks of all jobs have in common. Raises CliError."""
    if not command.strip():
        raise CliError("The command is empty. Write a command.")
    found = template(command, language, (), None, limits, files)
    if "source" not in found and found.get("execute") != {"command": command}:
        raise CliError("The command is missing. Write a command, or name a source file.", USAGE)
    return found


def maker(command: str, task: Mapping[str, Any]) -> Callable[[MapJob], dict[str, Any]]:
    """Return a function that makes a task from a job: a shell command, or a program with the argument."""
    if task.get("execute") == {"command": command}:
        return lambda job: {**task, "execute": {"command": filled(command, job)}}
    return lambda job: {**task, "execute": {"args": [inside(job.argument)]}}


def filled(command: str, job: MapJob) -> str:
    """Return the command with the argument in its place, or else at its end.

    >>> filled("convert {} {.}.png", MapJob(number=1, argument="a.b/c.jpg"))
    'convert a.b/c.jpg a.b/c.png'

    >>> filled("wc -c {} > {#}", MapJob(number=3, argument="a b"))
    "wc -c 'a b' > 3"
    >>> filled("echo", MapJob(number=1, argument="$HOME"))
    "echo '$HOME'"
    """
    argument = inside(job.argument)
    values = {
        "{}": shlex.quote(argument),
        "{.}": shlex.quote(os.path.splitext(argument)[0]),  # noqa: PTH122  # any text may come
        "{#}": str(job.number),
    }
    if not _PLACES.search(command):
        return f"{command} {values['{}']}"
    return _PLACES.sub(lambda match: values[match[0]], command)


def inside(argument: str) -> str:
    """Return an argument as the program gets it: a file that lies elsewhere here is in its work directory."""
    path = Path(argument)
    elsewhere = path.is_absolute() or ".." in path.parts
    return path.name if elsewhere and is_file(argument) else argument


def is_file(argument: str) -> bool:
    try:
        return Path(argument).is_file()
    except (OSError, ValueError):  # too long, or with a NUL
        return False


def with_file(client: Client, task: dict[str, Any], argument: str) -> dict[str, Any]:
    """Return a task with the file that its argument names, if it does."""
    if not is_file(argument):
        return task
    own = {inside(argument): plain(client.content(Path(argument).read_bytes()))}
    source = task.get("source") or {}
    if not isinstance(source, dict) or not source.keys() & {"files", "zip"}:
        source = {"files": {preset(task["language"]).file: source}} if source else {}
    return {**task, "source": {**source, "files": {**source.get("files", {}), **own}}}


# -- arguments -------------------------------------------------------------------------------


class Arguments:
    """Arguments as jobs: those given, or else the lines of a file, which are read no sooner than needed.

    A thread that reads would be simpler, but Python cannot end while one waits for stdin.
    """

    def __init__(self, given: Sequence[str] | None, file: int = 0) -> None:
        self.total = None if given is None else len(given)
        """The number of arguments; None for a file."""
        self.number = 0
        """The number of arguments that were taken."""
        self._file = file
        self._there: collections.deque[str | bytes] = collections.deque(given or ())
        self._rest = b""
        self._ended = given is not None

    @property
    def over(self) -> bool:
        """True if no more will come."""
        return self._ended and not self._there

    @property
    def ready(self) -> bool:
        """True if there is one to take."""
        return self._wait(0.0)

    def take(self, most: int, patience: float) -> list[MapJob]:
        """Return those that are there, up to ``most``. Waits only for the first one, so many seconds."""
        found: list[MapJob] = []
        while len(found) < most and self._wait(0.0 if found else patience):
            self.number += 1
            found.append(MapJob(number=self.number, argument=self._text(self._there.popleft())))
        return found

    def _text(self, argument: str | bytes) -> str:
        try:
            return argument if isinstance(argument, str) else argument.decode()
        except UnicodeDecodeError as error:
            raise CliError(
                f"Line {self.number} of stdin is not UTF-8. Send it as UTF-8."
            ) from error

    def _wait(self, patience: float) -> bool:
        while not self._there and not self._ended:
            if not select.select([self._file], [], [], patience)[0]:
                return False
            self._read()
        return bool(self._there)

    def _read(self) -> None:
        data = os.read(self._file, _PIECE)
        *lines, self._rest = (self._rest + data).split(b"\n")
        self._there.extend(lines)
        if not data:
            self._ended = True
            self._there.extend([self._rest] if self._rest else [])


# -- jobs in flight --------------------------------------------------------------------------


class Ended(msgspec.Struct, frozen=True, kw_only=True):
    """A job that has ended."""

    job: MapJob
    id: str


class Flight:
    """The jobs of a batch that were begun and are not known to have ended."""

    def __init__(
        self,
        client: Client,
        make: Callable[[MapJob], dict[str, Any]],
        about: Mapping[str, Any] | None = None,
    ) -> None:
        self._client = client
        self._make = make
        self._creation: dict[str, Any] = {"open": True, "key": fresh_key(), **(about or {})}
        self._batch: Batch | None = None
        self._following: Following | None = None
        self._jobs: dict[int, MapJob] = {}
        """By their places in the batch."""
        self.begun = 0
        self.ended = 0
        self.failed = 0

    def __len__(self) -> int:
        return len(self._jobs)

    def begin(self, jobs: Sequence[MapJob]) -> None:
        """Submit these; the first ones make the batch."""
        specs = [with_file(self._client, self._make(job), job.argument) for job in jobs]
        if self._batch is None:
            self._creation["tasks"] = specs
            self._batch = self._client.create_batch(**self._creation)
            self._following = Following(self._client, self._batch.id)
        else:
            self._client.extend_batch(self._batch.id, specs, at=self.begun)
        self._jobs.update(enumerate(jobs, self.begun))
        self.begun += len(jobs)

    def landed(self, longest: float) -> Iterator[Ended]:
        """Yield those that have ended since, then wait at most so many seconds for the next one."""
        if self._following is None:
            return
        before = self.ended
        for line in self._following.look():
            if line["status"] not in OPEN and line["index"] in self._jobs:
                self.ended += 1
                self.failed += line["status"] != "success"
                yield Ended(job=self._jobs.pop(line["index"]), id=line["id"])
        if self._jobs:
            self._following.wait(longest, news=self.ended > before)

    def close(self) -> None:
        """All was begun: the batch ends with its last task."""
        if self._batch is not None:
            self._client.close_batch(self._batch.id)

    def cancel(self) -> str:
        """Kill what is in flight; returns what became of that, in a sentence."""
        if "tasks" not in self._creation:
            return "cancelled before the first job"
        try:
            # With its key this finds the batch also where we were interrupted while making it.
            batch = self._batch or self._client.create_batch(**self._creation)
            self._client.cancel_batch(batch.id)
            batch = self._client.wait_batch(batch.id, PATIENCE)
        except (AccordClientError, TimeoutError) as error:
            return f"jobs may still run: {error}"
        before = batch.ended - batch.counts.get("cancelled", 0)
        return f"cancelled batch {batch.id}; jobs that had ended before: {before}"


# -- what comes of them ----------------------------------------------------------------------


class Writer:
    """Writes what jobs wrote."""

    def __init__(
        self,
        client: Client,
        *,
        tag: bool,
        shown: Display,
        home: Callable[[Task], object] | None = None,
    ) -> None:
        self._client = client
        self._home = home
        """Saves the kept files of a task here."""
        self._tag = tag
        self._shown = shown
        self._told = False
        """Whether we said that a job kept no file."""

    def write(self, ended: Ended) -> None:
        """Write its output to ours, byte for byte, and a line about an end that is no exit."""
        task = self._client.get(ended.id)
        streams = [("stdout", sys.stdout.buffer), ("stderr", sys.stderr.buffer)]
        if task.status == "compile_failed":
            streams = [(name, sys.stderr.buffer) for name in ("compile_stdout", "compile_stderr")]
        for name, to in streams:
            data = self._exact(task, name)
            if data:
                self._copy(tagged(data, ended.job.argument) if self._tag else data, to)
        if self._home is not None:
            self._save(self._home, task, ended.job.number)
        if not task.ok:
            self._tell(ended.job, task)

    def _save(self, home: Callable[[Task], object], task: Task, number: int) -> None:
        try:
            home(task)
        except CliError as error:
            with self._shown.hidden():
                complain(f"{error} The files are still there: accord get {task.id}")
        if task.ok and not task.outputs and not self._told:
            self._told = True
            with self._shown.hidden():
                complain(f"job {number} wrote no file that matches --keep. {_PATTERNS}")

    def _copy(self, data: bytes, to: BinaryIO) -> None:
        with self._shown.hidden(open_line=to.isatty() and not data.endswith(b"\n")):
            to.write(data)
            to.flush()

    def _exact(self, task: Task, stream: str) -> bytes:
        """The bytes of a stream: from the task where its text tells them, else asked for."""
        text = str(getattr(task, stream))
        if task.raw.get(f"{stream}_truncated") or _REPLACED in text:
            return self._client.file(task.id, stream)
        return text.encode()

    def _tell(self, job: MapJob, task: Task) -> None:
        said = described(task, self._client)
        if said:
            with self._shown.hidden():
                complain(f"job {job.number} ({job.argument[:_SHOWN]}): {said}")


def tagged(data: bytes, argument: str) -> bytes:
    r"""Return output with the argument and a tab before each line.

    >>> tagged(b"one\ntwo", "x")
    b'x\tone\nx\ttwo'
    """
    prefix = argument.encode() + b"\t"
    return b"".join(prefix + line for line in data.splitlines(keepends=True))


class MapRun:
    """Begins jobs while there is room, and has their output written in the order asked for."""

    def __init__(
        self,
        flight: Flight,
        writer: Writer,
        clock: Clock,
        *,
        window: int = WINDOW,
        keep_order: bool = True,
        halt: Halt | None = None,
    ) -> None:
        self._flight = flight
        self._writer = writer
        self._clock = clock
        self._window = window
        self._portion = max(1, min(PORTION, window // 4))
        self._keep_order = keep_order
        self._halt = halt
        self._kept: dict[int, Ended] = {}
        """Those that ended before their turn to be written, by their numbers."""
        self._turn = 1
        self._began = clock.monotonic()

    @property
    def _halted(self) -> bool:
        return self._halt is not None and self._flight.failed > 0

    def run(self, source: Arguments, shown: Display) -> int:
        """Run all jobs; returns how many failed."""
        while True:
            self._begin(source)
            if not self._flight and (source.over or self._halted):
                break
            for ended in self._flight.landed(self._patience(source)):
                self._take(ended)
                shown.show(self.state(source))
            if self._halted and self._halt is Halt.NOW:
                return self._stop()
            shown.show(self.state(source))
        self._flight.close()
        return self._flight.failed

    def _begin(self, source: Arguments) -> None:
        """A portion of jobs, where there is room for one; waits for one where none is in flight."""
        room = min(self._window - len(self._flight), SPAN - len(self._kept))
        if source.over or self._halted or room < self._portion:
            return
        jobs = source.take(min(room, PORTION), 0.0 if self._flight else LONGEST_WAIT)
        if jobs:
            self._flight.begin(jobs)

    def _patience(self, source: Arguments) -> float:
        """Return the seconds to wait for an end: none if more jobs can begin, few if more arguments may
        come.
        """
        if source.over or self._halted or self._window - len(self._flight) < self._portion:
            return LONGEST_WAIT
        return 0.0 if source.ready else INPUT_WAIT

    def _take(self, ended: Ended) -> None:
        if not self._keep_order:
            self._writer.write(ended)
            return
        self._kept[ended.job.number] = ended
        while self._turn in self._kept:
            self._writer.write(self._kept.pop(self._turn))
            self._turn += 1

    def _stop(self) -> int:
        """Kill what runs; what had ended before is still written."""
        complain(f"a job failed; {self._flight.cancel()}")
        for number in sorted(self._kept):
            self._writer.write(self._kept.pop(number))
        return self._flight.failed

    def state(self, source: Arguments) -> ProgressState:
        """Return how many jobs there are, ended and failed."""
        flight = self._flight
        total = flight.begun if source.total is None else source.total
        seconds = self._clock.monotonic() - self._began
        rate = flight.ended / seconds if seconds else 0.0
        whole = source.total is not None or source.over
        return ProgressState(
            total=total,
            ended=flight.ended,
            failed=flight.failed,
            rate=rate,
            eta=(total - flight.ended) / rate if rate and whole else None,
            whole=whole,
        )


def guarded(run: MapRun, flight: Flight, source: Arguments, shown: Display) -> int:
    """Return the exit code. Whatever breaks off the run, nothing goes on running."""
    try:
        failed = run.run(source, shown)
        shown.end(run.state(source) if source.number else None)
        return min(failed, MANY_FAILED)
    except (KeyboardInterrupt, BrokenPipeError) as error:
        shown.end(None)
        complain(flight.cancel())
        if isinstance(error, BrokenPipeError):
            raise
        return INTERRUPTED
    except (AccordClientError, CliError, OSError) as error:
        shown.end(None)
        raise CliError(f"{error}{_left(flight, error)}", BROKEN) from error


def _left(flight: Flight, error: Exception) -> str:
    """Return a sentence about the jobs that were begun; empty if there can be none."""
    refused = isinstance(error, AccordClientError) and not error.retry
    if not flight.begun and (refused or isinstance(error, CliError)):
        return ""
    return f" Of what was begun: {flight.cancel().rstrip('.')}."
