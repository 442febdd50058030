"""``accord run``: one program, as if it ran here."""

from __future__ import annotations

import io
import os
import select
import signal
import stat
import sys
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, Exit

from accord.cli.connection import answers, connect
from accord.cli.errors import INTERRUPTED, CliError, complain
from accord.cli.options import (
    CASES,
    LIMITS,
    QUORUM,
    RUN,
    Args,
    Asked,
    Files,
    Language,
    Stdin,
    Token,
    Url,
    takes,
)
from accord.client import DEFAULT_URL, AccordClientError, Client, Conflict, Event, Task
from accord.core.lifecycle.admission import tidy_path
from accord.core.model.languages import below_top, by_files, by_suffix, preset

COMPILE_FAILED = 65
TIME_LIMIT = 124
MEMORY_LIMIT = 137
OTHER = 1
_PATIENCE = 5.0
"""Seconds to wait for the beginning of an input that nobody has promised."""
_NOT_SENT = frozenset({".git", ".venv", "__pycache__", "node_modules"})
"""Folders that are not sent with the folder of a program."""
_LIMIT_CODES: Mapping[str, int] = {"time_limit": TIME_LIMIT, "memory_limit": MEMORY_LIMIT}


@takes("environment", "secret_env", *LIMITS, *RUN, *QUORUM, *CASES)
def run(
    file: Annotated[str, Argument(help="A source file, a folder, a .zip file, or - for stdin.")],
    language: Language = None,
    stdin: Stdin = None,
    arg: Args = None,
    files: Files = None,
    *,
    asked: Asked,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a program, print its output, and exit with its exit code.

    Other exit codes: 65 if it does not compile, 124 for the time limit, 137 for the memory limit, 1
    for any other limit, and 128+n if signal n killed it. A line on stderr gives the reason.

    With --expected, --check or --cases, the exit code is 1 if the output is wrong. With --quorum,
    the output is printed when the results agree. If they do not agree, the exit code is 1.

    If no platform runs on this machine, the command starts one and stops it at the end. Ctrl-C
    cancels the program.

    Examples:
      accord run main.cpp --stdin input.txt --wall 10 --memory 256M

      seq 5 | accord run main.py

      echo 'print(6*7)' | accord run - -l python

      accord run main.py --stdin 1.in --expected 1.out --compare tokens

      accord run project/ -l java

      accord run plot.py --file data.csv --file fonts/

      accord run main.cpp --quorum 2 --comparator lines --distinct none
    """
    piped = stdin is None and file != "-" and _is_piped()
    fields = with_files(program(file, language, "-" if piped else stdin, arg), files)
    fields["live"] = not asked.keys() & set(CASES)  # who has an output judged does not watch it
    with _connect_or_start(url, token) as client:
        task = client.submit(**fields, **asked)
        raise Exit(follow(client, task.id))


def _is_piped() -> bool:
    """Return whether somebody gives us an input. Many programs start others with a pipe to which nobody ever
    writes, so we do not wait for long.
    """
    try:
        kind = os.fstat(0).st_mode
    except OSError:  # it is closed
        return False
    if not (stat.S_ISFIFO(kind) or stat.S_ISREG(kind) or stat.S_ISSOCK(kind)):
        return False
    if select.select([0], [], [], _PATIENCE)[0]:
        return True
    complain("no input came, so the program gets none. To wait for it, use: --stdin -")
    return False


@contextmanager
def _connect_or_start(url: str | None, token: str | None) -> Iterator[Client]:
    """Connect to a platform. If none is named and none runs here, start a private one for the moment."""
    with Client(DEFAULT_URL, token) as client:
        private = url is None and not answers(client)
    if not private:
        with connect(url, token) as client:
            yield client
        return
    from accord.cli.admin.launcher import private_platform

    with private_platform() as (own, secret), Client(own, secret) as client:
        yield client


def program(
    file: str,
    language: str | None,
    stdin: str | None,
    args: list[str] | None,
    commands: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """Return the fields of a submission for a file, a folder or a zip, its language and its input. With
    ``commands`` of its own it needs no language. Raises CliError.
    """
    if file == "-" and stdin == "-":
        raise CliError(
            "stdin cannot be both the source and the input. Put one of them into a file."
        )
    if file != "-":
        Path(file).stat()  # a file that is missing has no unknown language
    packed = _packed(Path(file))
    if packed is None:
        language = language or by_suffix(file)
    elif not commands:
        language = language or _language_of(packed)
    if language is None and not (packed and commands):
        raise CliError(
            f"The language of {file} is unknown. Name it with --language, such as -l python."
        )
    found: dict[str, Any] = {"args": args or (), **(in_language(language) if language else {})}
    found |= {"source": read(file)} if packed is None else {"archive": packed}
    found["name"] = "" if file == "-" else Path(file).resolve().name
    if stdin is not None:
        found["stdin"] = read(stdin)
    return {**found, **(commands or {})}


def with_files(fields: dict[str, Any], paths: Sequence[Path] | None) -> dict[str, Any]:
    """Return the fields of a submission with more files and folders in the work directory. Raises OSError."""
    folders = {path: _place(path) for path in paths or () if path.is_dir()}
    files: dict[str, Any] = {
        str(_place(p)): p.read_bytes() for p in paths or () if p not in folders
    }
    found = dict(fields)
    if folders and "archive" in found:  # the program may be in a folder of the zip
        files |= {str(place): file.read_bytes() for file, place in _within(folders)}
    elif folders:
        found["archive"] = _zipped(_within(folders))
    if "source" in found and (files or folders):
        files[preset(found["language"]).file] = found["source"]
    return {**found, "source": files} if files else found


def _place(path: Path) -> Path:
    """Return the place in the work directory of a file or folder of ours: its own path, if it is below us.

    >>> str(_place(Path("./data/a.csv"))), str(_place(Path("../other/b.csv")))
    ('data/a.csv', 'b.csv')
    """
    elsewhere = path.is_absolute() or ".." in path.parts
    return Path(path.resolve().name) if elsewhere else path


def _packed(path: Path) -> bytes | None:
    """Return a folder as a zip, and a zip as it is; None for another file."""
    if not path.is_dir():
        return path.read_bytes() if path.suffix.lower() == ".zip" else None
    return _zipped(_within({path: Path()}))


def _within(folders: Mapping[Path, Path]) -> Iterator[tuple[Path, Path]]:
    """Yield the files in folders, each with its place."""
    for top, place in folders.items():
        for folder, below, names in os.walk(top):
            below[:] = sorted(name for name in below if name not in _NOT_SENT)
            for file in (Path(folder, name) for name in sorted(names)):
                if file.is_file():
                    yield file, place / file.relative_to(top)


def _zipped(files: Iterable[tuple[Path, Path]]) -> bytes:
    target = io.BytesIO()
    with zipfile.ZipFile(target, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
        for file, place in files:
            archive.write(file, place)
    return target.getvalue()


def _language_of(packed: bytes) -> str | None:
    try:
        with zipfile.ZipFile(io.BytesIO(packed)) as archive:
            paths = [tidy_path(name) for name in archive.namelist() if not name.endswith("/")]
    except zipfile.BadZipFile as error:
        raise CliError("This is not a zip file.") from error
    return by_files(below_top(paths)) or by_files(paths)


def in_language(language: str) -> dict[str, Any]:
    """Return the fields of a submission for a language, whose version may stand after an @.

    >>> in_language("python@3.11")
    {'language': 'python', 'requires': {'language_version': '3.11'}}
    """
    name, _, version = language.partition("@")
    wish = {"requires": {"language_version": version}} if version else {}
    return {"language": name, **wish}


def changes(
    source: str | None,
    stdin: str | None,
    args: list[str] | None,
    asked: Asked,
    files: Sequence[Path] | None = None,
) -> dict[str, Any]:
    """Return the fields that change when a task runs again. Raises CliError."""
    if files and (source is not None or any(path.is_dir() for path in files)):
        raise CliError(
            "--file replaces files by their names. It works without folders and --source."
        )
    new = with_files({}, files)
    return {
        "source": {"files": new["source"]} if new else None if source is None else read(source),
        "stdin": None if stdin is None else read(stdin),
        "args": args or None,
        **asked,
    }


def read(file: str) -> bytes:
    """Return the content of a file, or of our stdin for -."""
    return sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()


class Copy:
    """Copies a task's output to ours, byte for byte, as it comes."""

    def __init__(self, client: Client, id_: str) -> None:
        self._client = client
        self._id = id_
        self._written = {"stdout": 0, "stderr": 0}
        self._attempt: int | None = None

    def so_far(self) -> None:
        """Copy what there is by now."""
        for event in self._client.events(self._id):
            self._take(event)
            if event.id:  # all that was there when we asked
                return

    def to_the_end(self) -> Task:
        """Copy until the task is done; returns it. Where results are compared, there is nothing to
        copy before.
        """
        if self._client.get(self._id).target_replicas < 2:
            for event in self._client.events(self._id):
                self._take(event)
        task = self._client.wait(self._id)
        if task.verdict is not None and _ran(task):
            self._write_rest()
        return task

    def _take(self, event: Event) -> None:
        if event.stream not in self._written:
            return
        if self._attempt not in (None, event.attempt):
            complain("the machine was lost, so the program starts again")
            self._written = dict.fromkeys(self._written, 0)
        self._attempt = event.attempt
        have = self._written[event.stream]
        fresh = event.data[max(0, have - event.offset) :]
        if event.offset <= have and fresh:
            self._write(event.stream, fresh)

    def _write(self, stream: str, data: bytes) -> None:
        to = sys.stdout.buffer if stream == "stdout" else sys.stderr.buffer
        to.write(data)
        to.flush()
        self._written[stream] += len(data)

    def _write_rest(self) -> None:
        """Write the rest of the result, since the live output may lag or have gaps."""
        for stream, written in self._written.items():
            rest = self._client.file(self._id, stream, written)
            if rest:
                self._write(stream, rest)


def _ran(task: Task) -> bool:
    return task.status != "compile_failed"


def follow(client: Client, id_: str) -> int:
    """Print the output of a task and return the exit code of its end. An interrupt cancels it."""
    try:
        return ending(Copy(client, id_).to_the_end(), client)
    except (KeyboardInterrupt, BrokenPipeError) as error:
        _cancel(client, id_)
        if isinstance(error, BrokenPipeError):
            raise
        return INTERRUPTED


def _cancel(client: Client, id_: str) -> None:
    try:
        client.cancel(id_)
        client.wait(id_, 10.0)
        complain("cancelled")
    except Conflict:
        complain("interrupted after the end of the program")
    except (AccordClientError, TimeoutError) as error:
        complain(f"interrupted; task {id_} may still run: {error}")


def ending(task: Task, client: Client) -> int:
    """Return the exit code of a done task. Another end than the program's own exit is explained in a line."""
    if _not_compiled(task):
        _show_compiler(task, client)
    said = described(task, client)
    if said:
        complain(said)
    return exit_code_of(task)


def _not_compiled(task: Task) -> bool:
    return task.status == "compile_failed" and task.verdict == "compile_error"


def described(task: Task, client: Client) -> str:
    """Return a sentence about the end of a task; empty for a program that exited by itself."""
    if _not_compiled(task):
        why = f", because it hit the limit {task.limit}" if task.limit else ""
        return f"the program does not compile{why}"
    if task.status == "cancelled":
        return "the task was cancelled"
    if task.verdict is None:
        return client.explain(task.id)
    if task.verdict.endswith("_limit"):
        return _limit_hit(task)
    if task.signal is not None:
        return f"the program was killed by {_signal_name(task.signal)}"
    if task.finding is not None:
        return f"{task.verdict.replace('_', ' ')}: {task.finding.message}{_in_cases(task)}"
    return score(task)


def score(task: Task) -> str:
    """Return the points of a task, such as ``7 of 10 points``; empty for a task without points."""
    if task.score is None or task.most_score is None:
        return ""
    return f"{task.score:g} of {task.most_score:g} points"


def _in_cases(task: Task) -> str:
    return f" ({score(task)})" if task.cases else ""


def exit_code_of(task: Task) -> int:
    """Return the exit code by which we tell how a task ended: that of its program, if it has one."""
    if _not_compiled(task):
        return COMPILE_FAILED
    if task.status == "cancelled":
        return INTERRUPTED
    if task.verdict is None or task.verdict.endswith("_limit"):
        return _LIMIT_CODES.get(task.verdict or "", OTHER)
    if task.signal is not None:
        return 128 + task.signal
    if task.finding is not None:
        return OTHER
    return task.exit_code if task.exit_code is not None else OTHER


def _show_compiler(task: Task, client: Client) -> None:
    for stream in ("compile_stdout", "compile_stderr"):
        sys.stderr.buffer.write(client.file(task.id, stream))
    sys.stderr.buffer.flush()


def _limit_hit(task: Task) -> str:
    step = "the compiler" if task.status == "compile_failed" else "the program"
    which = f" ({task.limit})" if task.limit else ""
    return f"{step} hit the {(task.verdict or '').replace('_', ' ')}{which}"


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
