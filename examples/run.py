"""Runs the examples in this directory and compares each result with its ``example.toml``.

This is ``make run``. It starts a server, prints a table of results and, on a terminal, keeps serving.
"""

from __future__ import annotations

import datetime
import io
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import tomllib
import zipfile
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import msgspec
from typer import Argument, Exit, Option, Typer

from accord.apps.problems.authoring.packages.package import read_package
from accord.apps.problems.authoring.services import push_package
from accord.boot.data_dir import DataLayout
from accord.boot.signals import ShutdownSignalHandler
from accord.boot.uwsgi import is_port_free
from accord.cli.admin.launcher import Launcher, find_free_ports, temporary_server
from accord.cli.admin.up import (
    SessionToken,
    admit_owner,
    choose_isolation,
    explain_refused_landlock,
)
from accord.cli.connection import load_settings, print_progress
from accord.cli.errors import CliError, run_with_error_handling
from accord.cli.local_sandbox import SandboxRefusal, check_sandbox
from accord.cli.options import NO_SANDBOX_SETTINGS, Data
from accord.cli.output import print_table
from accord.cli.user.run import format_score
from accord.cli.user.tasks import format_agreement
from accord.client import Batch, Client, Task, spec
from accord.core.model.languages import PRESETS, install_hint
from accord.core.model.reruns import describe_reruns
from accord.core.model.units import format_seconds
from accord.sandbox.launch.backends import LANDLOCK, UNSAFE
from accord.sandbox.linux import ISOLATION_LEVEL_BY_BACKEND
from accord.system.clock import SystemClock


class ExpectedTask(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The expected result of a task."""

    status: str
    verdict: str
    first_line: str | None = None
    agree: str | None = None
    """The number of agreeing results, as in ``2 of 2``."""
    score: str | None = None
    """The points of its cases, as in ``7 of 10 points``."""


class ExpectedBatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The expected result of a batch."""

    status: str
    counts: dict[str, int]
    """The numbers of its tasks, by status."""
    reduce: str
    """The status of its reduce task."""
    first_line: str | None = None
    """The first line that the reduce task prints."""
    outputs: tuple[str, ...] = ()
    """The output files that the reduce task must produce."""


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
    """As in the API."""
    check: dict[str, Any] = {}
    expected: dict[str, Any] = {}
    cases: tuple[dict[str, Any], ...] = ()
    """Test cases, as in the API."""

    def submit_arguments(self, directory: Path) -> dict[str, Any]:
        """Return the keyword arguments for ``Client.submit``, reading files from ``directory``."""
        fields = ExampleProgram.__struct_fields__
        arguments = {name: value for name in fields if (value := getattr(self, name))}
        if self.archive:
            arguments["archive"] = zip_files(directory, self.archive)
        files = {name: arguments[name] for name in ("source", "stdin") if name in arguments}
        return arguments | {name: (directory / file).read_bytes() for name, file in files.items()}


class TaskExample(ExampleProgram, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of one program; see the README beside the examples."""

    title: str
    harmless: bool = False
    expect: ExpectedTask


class BatchDefinition(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A batch: a template, its parameters and a reduce task."""

    template: ExampleProgram
    parameters: dict[str, dict[str, list[float | int | str]]]
    reduce: ExampleProgram

    def submit_arguments(self, directory: Path) -> dict[str, Any]:
        """Return the keyword arguments for ``Client.create_batch``."""
        return {
            "template": spec(**self.template.submit_arguments(directory)),
            "parameters": self.parameters,
            "reduce": spec(**self.reduce.submit_arguments(directory)),
        }


class BatchExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of a batch."""

    title: str
    harmless: bool = False
    batch: BatchDefinition
    expect: ExpectedBatch


class ExpectedLines(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The lines that an example must print."""

    lines: tuple[str, ...]


class ClientExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of a script that runs locally and calls the API."""

    title: str
    harmless: bool = False
    client: str
    """The file name of a Python script that takes the server's URL as its argument."""
    network: bool = False
    """True if its tasks use the network."""
    expect: ExpectedLines


class CrashBatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A batch whose executor is killed as soon as its first task is done."""

    template: ExampleProgram
    parameters: dict[str, dict[str, list[float | int | str]]]


class CrashExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of a batch that must survive the death of its executor."""

    title: str
    harmless: bool = False
    crash: CrashBatch
    expect: ExpectedLines
    """The line that each task prints."""


class ExpectedSubmissions(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The expected result of a problem package."""

    programs: int
    """The number of example submissions. Each must get the verdict that its directory names."""


class ProblemExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` in the directory of a problem package."""

    title: str
    harmless: bool = False
    problem: str
    """The name that the problem gets."""
    expect: ExpectedSubmissions


class ExpectedSamples(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The expected result of an evaluation."""

    passed: int


class EvaluationExample(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An ``example.toml`` of the two files that ``accord eval`` takes."""

    title: str
    harmless: bool = False
    problems: str
    samples: str
    expect: ExpectedSamples


AnyExample = (
    TaskExample | BatchExample | ClientExample | CrashExample | ProblemExample | EvaluationExample
)


def load_examples(directory: Path) -> dict[str, AnyExample]:
    """Return the examples under ``directory``, by name. Raises CliError, naming the invalid file."""
    loaded = {
        path.parent.name: _load_example(path) for path in sorted(directory.glob("*/example.toml"))
    }
    if not loaded:
        raise CliError(f"There are no examples in {directory}.")
    return loaded


def _load_example(path: Path) -> AnyExample:
    try:
        document = tomllib.loads(path.read_text(encoding="utf-8"))
        kinds: dict[str, type[AnyExample]] = {
            "batch": BatchExample,
            "client": ClientExample,
            "crash": CrashExample,
            "problem": ProblemExample,
            "samples": EvaluationExample,
        }
        kind = next((kinds[name] for name in kinds if name in document), TaskExample)
        return msgspec.convert(document, kind)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise CliError(f"{path}: {error}") from error


def zip_files(directory: Path, names: Sequence[str]) -> bytes:
    """Return these files as a zip."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name in names:
            archive.write(directory / name, name)
    return buffer.getvalue()


EXAMPLE_TIMEOUT_SECONDS = 120.0
"""Includes the time in the queue."""
BATCH_TIMEOUT_SECONDS = 600.0
_CRASH_POLL_SECONDS = 0.1
SKIP_EXIT_CODE = 77
"""A client script exits with this code, after printing the reason, if it cannot run here."""
_NETWORK_SETTINGS: Mapping[str, Mapping[str, Any]] = {
    "sandbox": {"network": True, "network_unguarded": True},
    "executor": {"first_uid": 205_000},  # the main server's sandboxes use the default UIDs
}
"""Settings that give tasks network access, for a server that runs only these examples."""
_COLUMNS = ("", "example", "time", "result")


class ExampleResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an example, as the table shows it."""

    name: str
    as_expected: bool
    expectation: str
    """A description of the expected result."""
    status: str
    verdict: str
    seconds: float | None
    first_line: str = ""
    page: str = ""
    """The URL path of a web page that shows the result, if any."""
    skip_reason: str = ""
    """Empty if the example ran."""


class Server(msgspec.Struct, frozen=True):
    """The server on which the examples run."""

    url: str
    token: str
    backend: str
    """Its sandbox backend."""
    layout: DataLayout | None = None
    """Its data directory, if this process owns it. Only then may an example kill its executor."""


def examples(
    folder: Annotated[Path, Argument(help="The directory of the examples.")] = Path(
        __file__
    ).parent,
    data: Data = None,
    port: Annotated[
        int,
        Option(
            envvar="ACCORD_GATEWAY_PORT",
            help="The port of the website. If it is in use, a free one is taken.",
        ),
    ] = 7000,
) -> None:
    """Start a server, run the examples on it, and show their results."""
    loaded = load_examples(folder)
    try:
        backend = check_sandbox(load_settings(None, data, {}))
    except SandboxRefusal as refusal:
        raise Exit(_run_without_sandbox(folder, loaded, refusal.__notes__)) from refusal
    if backend == UNSAFE:
        notes = ["Cause: sandbox.backend is unsafe-none."]
        raise Exit(_run_without_sandbox(folder, loaded, notes))
    load = partial(load_settings, None, data, {"gateway": {"port": _choose_port(port)}})
    server = Launcher(load({}), print_progress)
    stop_requested = threading.Event()

    def request_stop() -> None:
        stop_requested.set()
        server.request_stop()

    with (
        server.claim_data_dir(),
        ShutdownSignalHandler(on_first=request_stop, on_repeat=server.force_stop) as signals,
        ExitStack() as stack,
    ):
        try:
            print_progress(f"Starting Accord in {server.layout.root}")
            server.settings = choose_isolation(load, backend)
            if reason := explain_refused_landlock(load, server.settings, backend):
                raise _build_landlock_error(reason)
            server.settings, session = stack.enter_context(admit_owner(server.settings))
            server.start()
            if stop_requested.is_set():
                raise Exit(1)
            server.register(session.secret if session else None)
            if backend == LANDLOCK:
                print_progress(server.layout.read_isolation_warning())
            token = session.secret if session else os.environ.get("ACCORD_TOKEN", "")
            target = Server(server.url, token, backend, server.layout)
            exit_code = _run_all(target, folder, loaded, stop_requested)
            if not stop_requested.is_set():
                _keep_serving(server, session, stop_requested)
        finally:
            server.stop(drain=signals.is_planned_stop)
    raise Exit(exit_code)


def _build_landlock_error(reason: str) -> CliError:
    error = CliError(reason)
    error.add_note("For the full sandbox, run: .venv/bin/accord doctor")
    error.add_note("Or accept Landlock: ACCORD_JUDICATOR_MIN_ISOLATION=landlock make run")
    return error


def _choose_port(port: int) -> int:
    if is_port_free("127.0.0.1", port):
        return port
    free_port = find_free_ports(3)[0]  # the debug service takes the last
    print_progress(f"Port {port} is in use, so the port is {free_port}")
    return free_port


def _run_without_sandbox(
    folder: Path, loaded: Mapping[str, AnyExample], notes: Sequence[str]
) -> int:
    """Run the harmless examples, and return the exit code.

    The server is temporary. The user's own could have waiting tasks, which must not run without a sandbox.
    """
    first_line = "This machine has no sandbox, so only the harmless examples run, without one."
    print(first_line, *notes, sep="\n  ", flush=True)
    with temporary_server(NO_SANDBOX_SETTINGS) as (url, token):
        exit_code = _run_all(Server(url, token, UNSAFE), folder, loaded, threading.Event())
    print(
        "\nFor the website and your own programs, if you trust them: accord up --unsafe-no-sandbox"
        "\nThese examples ran without a sandbox."
    )
    return exit_code


def _run_all(
    server: Server,
    directory: Path,
    loaded: Mapping[str, AnyExample],
    stop_requested: threading.Event,
) -> int:
    """Run all examples that can run here, print the table and return the exit code."""
    with Client(server.url, server.token) as client:
        installed = client.languages()
        print_progress(f"Running {len(loaded)} examples. Languages here: {', '.join(installed)}")
        waiters: list[Callable[[], ExampleResult]] = []
        for name in _submission_order(loaded):
            if reason := _find_skip_reason(loaded[name], installed, server.backend):
                waiters.append(partial(_skip_example, name, reason))
            else:
                waiters.append(start_example(server, client, directory / name, loaded[name]))
        outcomes: list[ExampleResult] = []
        for wait in waiters:
            if stop_requested.is_set():
                return 1
            outcome = wait()
            outcomes.append(outcome)
            suffix = " (skipped)" if outcome.skip_reason else ""
            print_progress(f"{len(outcomes)}/{len(loaded)} {outcome.name}{suffix}")
    _print_results(outcomes)
    if server.backend != UNSAFE:  # that server is about to stop
        _print_pages(server.url, outcomes)
    unexpected = [outcome for outcome in outcomes if not outcome.as_expected]
    for outcome in unexpected:
        print_progress(f"{outcome.name} should have ended as {outcome.expectation}")
    if all(outcome.skip_reason for outcome in outcomes):
        raise CliError("No example could run. To see what is missing, run: accord doctor")
    return 1 if unexpected else 0


def _find_skip_reason(example: AnyExample, installed: Collection[str], backend: str) -> str:
    if backend == UNSAFE and not example.harmless:
        return "Only a sandbox makes this safe to run."
    isolation = ISOLATION_LEVEL_BY_BACKEND.get(backend, "")
    return "; ".join(
        f"{PRESETS[language].title} is not installed. {install_hint(language, isolation)}"
        for language in sorted(_list_languages(example).difference(installed))
    )


def _list_languages(example: AnyExample) -> set[str]:
    """Return the languages without which an example cannot run."""
    if isinstance(example, TaskExample):
        languages = [example.language]
    elif isinstance(example, BatchExample):
        languages = [example.batch.template.language, example.batch.reduce.language]
    elif isinstance(example, CrashExample):
        languages = [example.crash.template.language]
    else:  # the validators, samples and scripts of the other examples
        languages = ["python"]
    return {language for language in languages if language}


def _skip_example(name: str, reason: str) -> ExampleResult:
    return ExampleResult(
        name=name,
        as_expected=True,
        expectation="",
        status="skipped",
        verdict="",
        seconds=None,
        skip_reason=reason,
    )


def _submission_order(loaded: Mapping[str, AnyExample]) -> list[str]:
    """Order single tasks before batches, which would delay them. Clients and crashes run last, alone."""
    kinds = (
        TaskExample,
        ProblemExample,
        EvaluationExample,
        BatchExample,
        ClientExample,
        CrashExample,
    )
    return sorted(loaded, key=lambda name: (kinds.index(type(loaded[name])), name))


def start_example(
    server: Server, client: Client, directory: Path, example: AnyExample
) -> Callable[[], ExampleResult]:
    """Submit an example, and return a function that waits for its result."""
    name = directory.name
    if isinstance(example, BatchExample):
        batch = client.create_batch(name=name, **example.batch.submit_arguments(directory))
        return lambda: evaluate_batch(
            client, example, client.wait_batch(batch.id, BATCH_TIMEOUT_SECONDS)
        )
    if isinstance(example, ClientExample):
        return lambda: run_client_example(server, example, directory)
    if isinstance(example, CrashExample):
        return lambda: run_crash_example(server, client, example, directory)
    if isinstance(example, ProblemExample):
        return lambda: run_problem_example(client, example, directory)
    if isinstance(example, EvaluationExample):
        return lambda: run_evaluation_example(server, example, directory)
    task = client.submit(name=name, **example.submit_arguments(directory))
    return lambda: evaluate_task(example, client.wait(task.id, EXAMPLE_TIMEOUT_SECONDS))


def evaluate_task(example: TaskExample, task: Task) -> ExampleResult:
    """Compare a finished task with the example's expectation."""
    expected, line = example.expect, _first_line(task)
    agreement_text = format_agreement(task)
    status_matches = (task.status, task.verdict) == (expected.status, expected.verdict)
    agreement_matches = expected.agree is None or agreement_text == f"{expected.agree} agree"
    score_text = format_score(task)
    return ExampleResult(
        name=task.name,
        as_expected=status_matches
        and agreement_matches
        and expected.first_line in (None, line)
        and expected.score in (None, score_text),
        expectation=f"{expected.status}, {expected.verdict}{_agreement_suffix(expected.agree)}"
        f"{f', {expected.score}' if expected.score else ''}"
        f"{_first_line_suffix(expected.first_line)}",
        status=task.status,
        verdict=", ".join(
            word for word in (task.verdict or task.reason, agreement_text, score_text) if word
        ),
        seconds=task.wall_time,
        first_line=line,
    )


def evaluate_batch(client: Client, example: BatchExample, batch: Batch) -> ExampleResult:
    """Compare a finished batch and its reduce task with the example's expectation."""
    expected, reduce_task = (
        example.expect,
        client.get(batch.reduce_task) if batch.reduce_task else None,
    )
    line = _first_line(reduce_task) if reduce_task else ""
    output_files = {str(file["name"]) for file in reduce_task.outputs} if reduce_task else set()
    status_matches = (batch.status, batch.counts, batch.reduce_status) == (
        expected.status,
        expected.counts,
        expected.reduce,
    )
    has_all_files = output_files >= {f"outputs/{name}" for name in expected.outputs}
    return ExampleResult(
        name=batch.name,
        as_expected=status_matches and has_all_files and expected.first_line in (None, line),
        expectation=f"{expected.status}, {_format_counts(expected.counts)}, "
        f"its reduce task as {expected.reduce} "
        f"with {', '.join(expected.outputs)}{_first_line_suffix(expected.first_line)}",
        status=batch.status,
        verdict=_format_counts(batch.counts),
        seconds=_seconds_between(batch.created, batch.done_time),
        first_line=line,
        page=f"/batches/{batch.id}",
    )


def run_crash_example(
    server: Server, client: Client, example: CrashExample, directory: Path
) -> ExampleResult:
    """Kill the server's executor during a batch, and check the result of every task."""
    if server.layout is None:
        return _skip_example(directory.name, "It kills only an executor that make run has started.")
    # The data directory is also that of accord up, so the user's own tasks may be running.
    if next(client.list(status=["compiling", "running"], limit=1), None):
        return _skip_example(
            directory.name, "It would interrupt your own tasks, which are running."
        )

    template = spec(**example.crash.template.submit_arguments(directory))
    batch = client.create_batch(
        name=directory.name, template=template, parameters=example.crash.parameters
    )

    # Once the first task is done, the executor is certainly at work on the others.
    clock = SystemClock()
    deadline = clock.monotonic() + EXAMPLE_TIMEOUT_SECONDS
    while not batch.done and clock.monotonic() < deadline:
        if batch.finished_count and batch.counts.get("running"):
            _kill_executor(server.layout)
            break
        batch = client.batch(batch.id, _CRASH_POLL_SECONDS)

    batch = client.wait_batch(batch.id, EXAMPLE_TIMEOUT_SECONDS)
    lines = tuple(str(row.get("stdout")).strip() for row in client.batch_results(batch.id))
    right_count = sum(
        line == expected for line, expected in zip(lines, example.expect.lines, strict=False)
    )
    return ExampleResult(
        name=directory.name,
        as_expected=batch.ok and lines == example.expect.lines and batch.ran_again > 0,
        expectation=f"a batch in which some tasks run again, and that prints {list(example.expect.lines)}",
        status=batch.status,
        verdict=f"{right_count} of {batch.total} results are right",
        seconds=_seconds_between(batch.created, batch.done_time),
        first_line=describe_reruns(batch.ran_again),
        page=f"/batches/{batch.id}",
    )


def _kill_executor(layout: DataLayout) -> None:
    """Kill the executor without warning, as a power cut would. Boot then starts it again."""
    if executor := layout.pid_file("executor").read_if_alive():
        print_progress("Killing the executor on purpose, in the middle of a batch")
        os.kill(executor.pid, signal.SIGKILL)


def run_problem_example(client: Client, example: ProblemExample, directory: Path) -> ExampleResult:
    """Upload a problem package and check the verdicts of its example submissions."""
    clock = SystemClock()
    start = clock.monotonic()
    _, trials = push_package(
        client, example.problem, read_package(directory), {"everyone": True}, force=True
    )
    mismatches = [f"{trial.name} is: {trial.actual}" for trial in trials if not trial.passed]
    untried = [f"{trial.name} was {trial.actual}" for trial in trials if not trial.was_tried]
    tried_count = len(trials) - len(untried)
    summary = f"{tried_count - len(mismatches)} of {tried_count} programs judged right"
    expected_count = example.expect.programs
    return ExampleResult(
        name=directory.name,
        as_expected=not mismatches and len(trials) == expected_count,
        expectation=(
            f"a problem whose {expected_count} programs are judged as their folders say. "
            f"{'; '.join(mismatches)}"
        ),
        status="failed" if mismatches else "success",
        verdict="; ".join([summary, *untried]),
        seconds=clock.monotonic() - start,
        page=f"/problems/{example.problem}",
    )


def run_evaluation_example(
    server: Server, example: EvaluationExample, directory: Path
) -> ExampleResult:
    """Run ``accord eval`` and compare the number of samples that pass."""
    clock = SystemClock()
    start = clock.monotonic()
    files = [str(directory / name) for name in (example.problems, example.samples)]
    with tempfile.TemporaryDirectory() as scratch:
        options = ["--url", server.url, "--quiet", "--json", "--output", f"{scratch}/results.jsonl"]
        argv = [sys.executable, "-m", "accord", "eval", *files, *options]
        process = subprocess.run(
            argv,
            stdout=subprocess.PIPE,
            check=False,
            timeout=BATCH_TIMEOUT_SECONDS,
            env={**os.environ, "ACCORD_TOKEN": server.token},
        )
    summary = json.loads(process.stdout or "{}")
    return ExampleResult(
        name=directory.name,
        as_expected=summary.get("passed") == example.expect.passed,
        expectation=f"an evaluation in which {example.expect.passed} samples pass",
        status="done" if summary else "failed",
        verdict="{passed} of {samples} samples pass".format(**summary) if summary else "",
        seconds=clock.monotonic() - start,
        first_line=f"pass@1 {summary['pass@1']:.4f}" if summary else "",
        page=summary.get("page", "").removeprefix(server.url),
    )


def run_client_example(server: Server, example: ClientExample, directory: Path) -> ExampleResult:
    """Run a client script and compare its output with the example's expectation."""
    clock = SystemClock()
    with _server_for(server, example) as (server_url, token):
        start = clock.monotonic()
        argv = [sys.executable, str(directory / example.client), server_url]
        env = {**os.environ, "ACCORD_TOKEN": token}
        process = subprocess.run(
            argv,
            capture_output=True,
            text=True,
            check=False,
            timeout=EXAMPLE_TIMEOUT_SECONDS,
            env=env,
        )
    lines = (process.stdout or process.stderr).splitlines()
    skipped = process.returncode == SKIP_EXIT_CODE
    return ExampleResult(
        name=directory.name,
        as_expected=skipped or (process.returncode == 0 and tuple(lines) == example.expect.lines),
        expectation=f"a client that prints {list(example.expect.lines)}, not {lines}",
        status="skipped" if skipped else "failed" if process.returncode else "success",
        verdict="",
        seconds=clock.monotonic() - start,
        first_line=lines[0] if lines else "",
        skip_reason=" ".join(lines) if skipped else "",
    )


def _server_for(server: Server, example: ClientExample) -> AbstractContextManager[tuple[str, str]]:
    """Return a context manager for the URL and token that a client script should use.

    The main server denies network access, so a script that needs it gets a temporary server. Network
    settings in the environment take precedence over ours.
    """
    if not example.network:
        return nullcontext((server.url, server.token))
    has_network_settings = any(
        name.startswith(("ACCORD_POLICY_NETWORK", "ACCORD_SANDBOX_NETWORK")) for name in os.environ
    )
    settings = {} if has_network_settings else _NETWORK_SETTINGS
    sandbox = {**settings.get("sandbox", {}), "backend": server.backend}
    return temporary_server({**settings, "sandbox": sandbox})


def _first_line(task: Task) -> str:
    """Return the first line of stdout, falling back to the compiler's stderr and then to stderr."""
    output = task.stdout or task.compile_stderr or task.stderr
    return output.splitlines()[0] if output else ""


def _agreement_suffix(agree: str | None) -> str:
    return f", {agree} agree" if agree is not None else ""


def _first_line_suffix(line: str | None) -> str:
    return f", first line {line!r}" if line is not None else ""


def _format_counts(counts: Mapping[str, int]) -> str:
    """Format task counts by status.

    >>> _format_counts({"success": 63, "failed": 1})
    '63 success, 1 failed'
    """
    return ", ".join(f"{number} {status}" for status, number in counts.items())


def _seconds_between(begin: str, end: str) -> float | None:
    """Return the seconds between two ISO 8601 times, or None if ``end`` is empty.

    >>> _seconds_between("2026-01-31T12:00:00.500000Z", "2026-01-31T12:00:03.000000Z")
    2.5
    """
    if not end:
        return None
    first, last = (datetime.datetime.fromisoformat(time) for time in (begin, end))
    return (last - first).total_seconds()


def _describe(outcome: ExampleResult) -> str:
    """Return the table's last cell. A program that fails on purpose must not look like a fault."""
    if outcome.skip_reason:
        return "skipped"
    if not outcome.as_expected:
        return f"wrong result: {outcome.status}, {outcome.verdict} {outcome.first_line}"
    if outcome.status not in ("success", "done"):
        return f"{outcome.verdict.replace('_', ' ')}, as intended"
    details = outcome.verdict.removeprefix("ok").removeprefix(", ")
    return "; ".join(filter(None, (outcome.first_line, details)))


def _print_results(outcomes: Sequence[ExampleResult]) -> None:
    rows = [
        (
            "-" if outcome.skip_reason else "✓" if outcome.as_expected else "✗",
            outcome.name,
            format_seconds(outcome.seconds),
            _describe(outcome),
        )
        for outcome in outcomes
    ]
    print()
    print_table(_COLUMNS, rows, overflow="fold")
    for reason in dict.fromkeys(outcome.skip_reason for outcome in outcomes if outcome.skip_reason):
        names = [outcome.name for outcome in outcomes if outcome.skip_reason == reason]
        print(f"\nSkipped {', '.join(names)}:\n  {reason}")


def _print_pages(url: str, outcomes: Sequence[ExampleResult]) -> None:
    pages = [outcome for outcome in outcomes if outcome.page]
    if pages:
        print()
    for outcome in pages:
        print(f"{outcome.name}: {url}{outcome.page}")


def _keep_serving(
    server: Launcher, session: SessionToken | None, stop_requested: threading.Event
) -> None:
    if sys.stdout.isatty() and sys.stdin.isatty():
        print(f"\nThe website is at {server.url}")
        if session:
            print(session.describe(server.url))
        print("Press Ctrl-C to stop it.", flush=True)
        stop_requested.wait()
    else:
        print(
            f"\nThis is not a terminal, so the server stops now. For the website at {server.url}, "
            f"run: accord up --port {server.settings.gateway.port}"
        )


if __name__ == "__main__":
    app = Typer(add_completion=False, pretty_exceptions_enable=False)
    app.command()(examples)
    sys.exit(run_with_error_handling(app))
