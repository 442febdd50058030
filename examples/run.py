"""Run the examples beside this file, and compare the end of each with its ``example.toml``.

This is ``make run``. It starts a platform, shows the results in a table, and on a terminal keeps serving.
"""

from __future__ import annotations

import datetime
import io
import os
import subprocess
import sys
import threading
import tomllib
import zipfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Annotated, Any

import msgspec
from typer import Argument, Exit, Option, Typer

from accord.apps.problems.push import pushed
from accord.boot.signals import Signals
from accord.boot.uwsgi import is_free
from accord.cli.admin.launcher import Platform, free_ports, private_platform
from accord.cli.connection import load_settings, tell
from accord.cli.errors import CliError, guarded
from accord.cli.options import Data
from accord.cli.output import print_table
from accord.cli.user.run import score
from accord.cli.user.tasks import agreement
from accord.client import Batch, Client, Task, read_package, spec
from accord.clock import SystemClock
from accord.core.model.units import format_seconds, format_size


class Expect(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The end that a program must have."""

    status: str
    verdict: str
    first_line: str | None = None
    agree: str | None = None
    """The results that agree, as in ``2 of 2``."""
    score: str | None = None
    """The points of its cases, as in ``7 of 10 points``."""


class ExpectBatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The end that a batch must have."""

    status: str
    counts: dict[str, int]
    """The numbers of its tasks, by status."""
    finish: str
    """The status of its finishing task."""
    first_line: str | None = None
    """The first line that the finishing task prints."""
    kept: tuple[str, ...] = ()
    """Files that the finishing task must keep."""


class ExampleProgram(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A program with its input and its limits."""

    language: str | None = None
    source: str | None = None
    archive: tuple[str, ...] = ()
    compile: str | tuple[str, ...] | None = None
    execute: str | tuple[str, ...] | None = None
    args: tuple[str, ...] = ()
    stdin: str | None = None
    outputs: tuple[str, ...] = ()
    limits: dict[str, float | int] = {}
    redundancy: dict[str, Any] = {}
    """The redundancy, in the words of the API."""
    check: dict[str, Any] = {}
    expected: dict[str, Any] = {}
    cases: tuple[dict[str, Any], ...] = ()
    """The inputs and what it must print for them, in the words of the API."""

    def asked(self, folder: Path) -> dict[str, Any]:
        """Return what a client submits for it. Its files lie in ``folder``."""
        fields = ExampleProgram.__struct_fields__
        found = {name: value for name in fields if (value := getattr(self, name))}
        if self.archive:
            found["archive"] = zipped(folder, self.archive)
        files = {name: found[name] for name in ("source", "stdin") if name in found}
        return found | {name: (folder / file).read_bytes() for name, file in files.items()}


class Example(ExampleProgram, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of one program; see the README beside the examples."""

    title: str
    expect: Expect


class ExampleBatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A batch: a template, its parameters, and the task that gets all results."""

    template: ExampleProgram
    parameters: dict[str, dict[str, list[float | int | str]]]
    finish: ExampleProgram

    def asked(self, folder: Path) -> dict[str, Any]:
        """Return what a client submits for it."""
        return {
            "template": spec(**self.template.asked(folder)),
            "parameters": self.parameters,
            "finish": spec(**self.finish.asked(folder)),
        }


class BatchExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of a batch."""

    title: str
    batch: ExampleBatch
    expect: ExpectBatch


class ExpectLines(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The lines that a client must print."""

    lines: tuple[str, ...]


class ClientExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of a program that uses the API, and is run on this side of it."""

    title: str
    client: str
    """The name of the program. It is in Python, and its argument is the address of a platform."""
    network: bool = False
    """True if its tasks use the network."""
    expect: ExpectLines


class ExpectPrograms(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The end of a problem package."""

    programs: int
    """The number of its programs, all of which must end as their folders say."""


class ProblemExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of a problem package: the folder in which it lies."""

    title: str
    problem: str
    """The name that the problem gets."""
    expect: ExpectPrograms


AnyExample = Example | BatchExample | ClientExample | ProblemExample


def load_examples(folder: Path) -> dict[str, AnyExample]:
    """Return the examples below ``folder``, by name. Raises CliError, naming the file to correct."""
    found = {path.parent.name: _load(path) for path in sorted(folder.glob("*/example.toml"))}
    if not found:
        raise CliError(f"There are no examples in {folder}.")
    return found


def _load(path: Path) -> AnyExample:
    try:
        document = tomllib.loads(path.read_text(encoding="utf-8"))
        kinds: dict[str, type[AnyExample]] = {
            "batch": BatchExample,
            "client": ClientExample,
            "problem": ProblemExample,
        }
        kind = next((kinds[name] for name in kinds if name in document), Example)
        return msgspec.convert(document, kind)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise CliError(f"{path}: {error}") from error


def zipped(folder: Path, names: Sequence[str]) -> bytes:
    """Return these files as a zip."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for name in names:
            archive.write(folder / name, name)
    return packed.getvalue()


LONGEST = 120.0
"""Seconds that an example may take, waiting included."""
LONGEST_BATCH = 600.0
"""The same, for a batch of many tasks."""
SKIPPED = 77
"""The exit code of a client that cannot do its work here, and says why."""
_NETWORK: Mapping[str, Mapping[str, Any]] = {
    "policy": {"network_allowed": True},
    "sandbox": {"network": True, "network_unguarded": True},
    "executor": {"first_uid": 205_000},  # boxes of the other platform have the usual ones
}
"""Settings of a platform whose tasks may use the network. It runs our own examples and nothing else."""
_COLUMNS = ("", "example", "status", "verdict", "time", "memory", "first line of output")


class ExampleResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an example, as the table shows it."""

    name: str
    as_expected: bool
    wanted: str
    """The end that it must have, in words."""
    status: str
    verdict: str
    seconds: float | None
    memory: int | None = None
    first_line: str = ""
    page: str = ""
    """The path on the site of a result that is worth a look."""
    skipped: str = ""
    """The reason why it could not run here; empty if it ran."""


def examples(
    folder: Annotated[Path, Argument(help="The directory of the examples.")] = Path(
        __file__
    ).parent,
    data: Data = None,
    port: Annotated[
        int, Option(help="The port of the website. If it is in use, a free one is taken.")
    ] = 7000,
) -> None:
    """Start a platform, run the examples on it, and show their results."""
    found = load_examples(folder)
    platform = Platform(_settings(data or Path("data"), port), tell)
    ended = threading.Event()

    def end() -> None:
        ended.set()
        platform.ask_stop()

    with platform.logging(), Signals(first=end, again=platform.hurry):
        try:
            tell(f"Starting Accord in {platform.layout.data}")
            platform.start()
            code = 1 if ended.is_set() else _run(platform.url, folder, found, ended)
            if not ended.is_set():
                print(f"\nThe website is at {platform.url}", flush=True)
                _keep_serving(ended)
        finally:
            platform.stop()
    raise Exit(code)


def _settings(data: Path, port: int) -> Any:
    if not is_free("127.0.0.1", port):
        taken, port = port, free_ports(3)[0]  # the debug service takes the last
        tell(f"Port {taken} is in use, so the port is {port}")
    return load_settings(None, data, {"gateway": {"port": port}})


def _run(url: str, folder: Path, found: Mapping[str, AnyExample], ended: threading.Event) -> int:
    """Run them all and print the table; the exit code."""
    with Client(url) as client:
        waiting = [begin(client, folder / name, name, found[name]) for name in _order(found)]
        outcomes: list[ExampleResult] = []
        for wait in waiting:
            if ended.is_set():
                return 1
            outcomes.append(wait())
            tell(f"{len(outcomes)}/{len(found)} {outcomes[-1].name}: {outcomes[-1].status}")
    _print(url, outcomes)
    wrong = [outcome for outcome in outcomes if not outcome.as_expected]
    for outcome in wrong:
        tell(f"{outcome.name} should have ended as {outcome.wanted}")
    return 1 if wrong else 0


def _order(found: Mapping[str, AnyExample]) -> list[str]:
    """Batches behind tasks, which would wait for all of theirs; clients last, by themselves."""
    kinds = (Example, ProblemExample, BatchExample, ClientExample)
    return sorted(found, key=lambda name: (kinds.index(type(found[name])), name))


def begin(
    client: Client, folder: Path, name: str, example: AnyExample
) -> Callable[[], ExampleResult]:
    """Submit an example, and return a function that waits for its end."""
    if isinstance(example, BatchExample):
        batch = client.create_batch(name=name, **example.batch.asked(folder))
        return lambda: of_batch(client, example, client.wait_batch(batch.id, LONGEST_BATCH))
    if isinstance(example, ClientExample):
        return lambda: of_client(client.url, example, folder)
    if isinstance(example, ProblemExample):
        return lambda: of_problem(client, example, folder)
    task = client.submit(name=name, **example.asked(folder))
    return lambda: of_task(example, client.wait(task.id, LONGEST))


def of_task(example: Example, task: Task) -> ExampleResult:
    """Return the result of an example from its done task."""
    wanted, line = example.expect, _first_line(task)
    agreed = agreement(task)
    ended = (task.status, task.verdict) == (wanted.status, wanted.verdict)
    agree = wanted.agree is None or agreed == f"{wanted.agree} agree"
    made = score(task)
    return ExampleResult(
        name=task.name,
        as_expected=ended
        and agree
        and wanted.first_line in (None, line)
        and wanted.score in (None, made),
        wanted=f"{wanted.status}, {wanted.verdict}{_with_agreement(wanted.agree)}"
        f"{f', {wanted.score}' if wanted.score else ''}"
        f"{_with_line(wanted.first_line)}",
        status=task.status,
        verdict=", ".join(word for word in (task.verdict or task.reason, agreed, made) if word),
        seconds=task.wall_time,
        memory=task.peak_memory,
        first_line=line,
    )


def of_batch(client: Client, example: BatchExample, batch: Batch) -> ExampleResult:
    """Return the result of an example from its done batch. Its finishing task counts as well."""
    wanted, finish = example.expect, client.get(batch.finish_task) if batch.finish_task else None
    line = _first_line(finish) if finish else ""
    kept = {str(file["name"]) for file in finish.outputs} if finish else set()
    ended = (batch.status, batch.counts, batch.finish_status) == (
        wanted.status,
        wanted.counts,
        wanted.finish,
    )
    whole = kept >= {f"outputs/{name}" for name in wanted.kept}
    return ExampleResult(
        name=batch.name,
        as_expected=ended and whole and wanted.first_line in (None, line),
        wanted=f"{wanted.status}, {_counted(wanted.counts)}, its finishing task as {wanted.finish} "
        f"with {', '.join(wanted.kept)}{_with_line(wanted.first_line)}",
        status=batch.status,
        verdict=_counted(batch.counts),
        seconds=_between(batch.created, batch.done_time),
        first_line=line,
        page=f"/batches/{batch.id}",
    )


def of_problem(client: Client, example: ProblemExample, folder: Path) -> ExampleResult:
    """Store a problem package, and return how its own programs were judged."""
    clock = SystemClock()
    began = clock.monotonic()
    _, trials = pushed(
        client, example.problem, read_package(folder), {"everybody": True}, anyway=True
    )
    wrong = [f"{one.name} is: {one.found}" for one in trials if not one.passed]
    number = example.expect.programs
    return ExampleResult(
        name=folder.name,
        as_expected=not wrong and len(trials) == number,
        wanted=f"a problem whose {number} programs are judged as their folders say. {'; '.join(wrong)}",
        status="failed" if wrong else "success",
        verdict=f"{len(trials) - len(wrong)} of {number} programs judged right",
        seconds=clock.monotonic() - began,
        page=f"/problems/{example.problem}",
    )


def of_client(url: str, example: ClientExample, folder: Path) -> ExampleResult:
    """Run a client, and return the result of its example."""
    clock = SystemClock()
    with _platform_for(url, example) as (address, token):
        began = clock.monotonic()
        argv = [sys.executable, str(folder / example.client), address]
        env = {**os.environ, "ACCORD_TOKEN": token}
        done = subprocess.run(
            argv, capture_output=True, text=True, check=False, timeout=LONGEST, env=env
        )
    lines = (done.stdout or done.stderr).splitlines()
    skipped = done.returncode == SKIPPED
    return ExampleResult(
        name=folder.name,
        as_expected=skipped or (done.returncode == 0 and tuple(lines) == example.expect.lines),
        wanted=f"a client that prints {list(example.expect.lines)}, not {lines}",
        status="skipped" if skipped else "failed" if done.returncode else "success",
        verdict="",
        seconds=clock.monotonic() - began,
        first_line=lines[0] if lines else "",
        skipped=" ".join(lines) if skipped else "",
    )


def _platform_for(url: str, example: ClientExample) -> AbstractContextManager[tuple[str, str]]:
    """Return the address and the token of the platform that a client uses. That at ``url`` gives no network
    to tasks, so another one is started for a client that needs it, unless the administrator has settings
    for the network.
    """
    if not example.network:
        return nullcontext((url, os.environ.get("ACCORD_TOKEN", "")))
    said = any(
        name.startswith(("ACCORD_POLICY_NETWORK", "ACCORD_SANDBOX_NETWORK")) for name in os.environ
    )
    return private_platform({} if said else _NETWORK)


def _first_line(task: Task) -> str:
    """Of its output, or of the compiler's where there is none."""
    shown = task.stdout or task.compile_stderr or task.stderr
    return shown.splitlines()[0] if shown else ""


def _with_agreement(agree: str | None) -> str:
    return f", {agree} agree" if agree is not None else ""


def _with_line(line: str | None) -> str:
    return f", first line {line!r}" if line is not None else ""


def _counted(counts: Mapping[str, int]) -> str:
    """Statuses with their numbers, for people.

    >>> _counted({"success": 63, "failed": 1})
    '63 success, 1 failed'
    """
    return ", ".join(f"{number} {status}" for status, number in counts.items())


def _between(begin: str, end: str) -> float | None:
    """Seconds from one ISO time to another; None where the other has not come.

    >>> _between("2026-01-31T12:00:00.500000Z", "2026-01-31T12:00:03.000000Z")
    2.5
    """
    if not end:
        return None
    first, last = (datetime.datetime.fromisoformat(time) for time in (begin, end))
    return (last - first).total_seconds()


def _print(url: str, outcomes: Sequence[ExampleResult]) -> None:
    rows = [
        (
            "-" if outcome.skipped else "✓" if outcome.as_expected else "✗",
            outcome.name,
            outcome.status,
            outcome.verdict,
            format_seconds(outcome.seconds),
            format_size(outcome.memory),
            outcome.first_line[:60],
        )
        for outcome in outcomes
    ]
    print()
    print_table(_COLUMNS, rows)
    for outcome in outcomes:
        if outcome.skipped:
            print(f"\n{outcome.name} was skipped. {outcome.skipped}")
    pages = [outcome for outcome in outcomes if outcome.page]
    if pages:
        print()
    for outcome in pages:
        print(f"The result of {outcome.name} is at {url}{outcome.page}")


def _keep_serving(ended: threading.Event) -> None:
    if sys.stdout.isatty() and sys.stdin.isatty():
        print("Press Ctrl-C to stop it.", flush=True)
        ended.wait()


if __name__ == "__main__":
    app = Typer(add_completion=False, pretty_exceptions_enable=False)
    app.command()(examples)
    sys.exit(guarded(app))
