"""Task commands: submit, list, show and logs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, cast

import msgspec
from typer import Exit, Option

from accord.cli.connection import connect, resolve_dependency_ids
from accord.cli.errors import EXIT_USAGE, CliError, print_error
from accord.cli.options import (
    Json,
    Labels,
    Limit,
    SearchText,
    Since,
    TaskId,
    Token,
    Url,
    UserFilter,
    Wait,
)
from accord.cli.output import (
    escape_unprintable,
    print_fields,
    print_json,
    print_json_lines,
    print_json_or_table,
    print_table,
)
from accord.cli.task_options import TaskOptions, with_task_options
from accord.cli.terminal import escape_controls
from accord.cli.user.run import (
    OutputStreamer,
    ProgramArguments,
    ProgramFile,
    exit_code_of,
    format_score,
    submission_fields,
)
from accord.client import Case, Client, Replica, Task
from accord.client.model import StatusOrVerdict
from accord.client.options import TaskFilters
from accord.core.model.replica import OUTCOME_LABELS, VALIDITY_LABELS
from accord.core.model.result import ToolchainInfo
from accord.core.model.spec import MAX_INLINE_CASES, WEAK_ISOLATION_NOTICES
from accord.core.model.units import format_seconds, format_size

_DIGEST_PREFIX_CHARS = 12


@with_task_options()
def submit(
    file: ProgramFile,
    arguments: ProgramArguments = None,
    *,
    options: TaskOptions,
    wait: Wait = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Submit a task and print its id.

    With --wait, the exit code is that of the program, as with accord run.

    Examples:
      accord submit main.py --name first-try

      accord submit main.py --cases tests/ --wait

      accord submit report.py --after last --output-files '*.png'

      accord submit project.zip --compile 'make' --execute './main' --output-files 'out/*'
    """
    fields = submission_fields(file, options, options.stdin, arguments)
    with connect(url, token) as client:
        task = client.submit(**resolve_dependency_ids(client, fields))
        if wait:
            task = wait_for_task(client, task.id)
    if json:
        print_json(task.raw)
    elif wait:
        print(" ".join(filter(None, (task.id, task.display_status, format_score(task)))))
        print_cases(task)
    else:
        print(task.id)
    if wait:
        raise Exit(exit_code_of(task))


def wait_for_task(client: Client, task_id: str) -> Task:
    """Wait until the task is done and return it. On Ctrl-C, print how to cancel it."""
    try:
        return client.wait(task_id)
    except KeyboardInterrupt:
        print_error(f"task {task_id} continues. To cancel it: accord cancel {task_id}")
        raise


def list_tasks(
    status: Annotated[
        list[str] | None, Option(help="Only tasks with this status or verdict. Can be repeated.")
    ] = None,
    label: Labels = None,
    batch: Annotated[str | None, Option(help="Only tasks of this batch.")] = None,
    user: UserFilter = None,
    since: Since = None,
    text: SearchText = None,
    dead_letters: Annotated[
        bool,
        Option(
            "--dead-letters",
            help="List the groups of permanently failed tasks with their causes, the largest first.",
        ),
    ] = False,
    group: Annotated[str | None, Option(help="Only the dead letters of this group.")] = None,
    limit: Limit = 20,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """List tasks, newest first.

    To submit a group of dead letters again, use: accord retry GROUP

    Example: accord list --status time_limit --status memory_limit
    """
    filters: TaskFilters = {
        "status": cast("list[StatusOrVerdict] | None", status),  # the server checks them
        "label": label,
        "batch": batch,
        "user": user,
        "since": since,
        "search": text,
        "dead_letter_group": group,
    }
    lists_groups = dead_letters and group is None
    if lists_groups and any(filters.values()):
        raise CliError("Groups cannot be filtered. To filter one, add --group GROUP.", EXIT_USAGE)
    with connect(url, token) as client:
        if lists_groups:
            _print_dead_letters(client, limit, json=json)
        else:
            _print_tasks(client.list(limit=limit, **filters), json=json)


def _print_tasks(tasks: Iterable[Task], *, json: bool) -> None:
    if json:
        print_json_lines(task.raw for task in tasks)
        return
    columns = ("id", "name", "language", "status", "reason", "time", "memory")
    print_table(columns, [_task_row(task) for task in tasks], shrink_column="name")


def _task_row(task: Task) -> tuple[object, ...]:
    return (
        task.id,
        task.name,
        task.language,
        task.display_status,
        task.reason or "",
        format_seconds(task.wall_time),
        format_size(task.peak_memory),
    )


def show(
    task_id: TaskId, json: Json = False, wait: Wait = False, url: Url = None, token: Token = None
) -> None:
    """Show a task's status, result and output.

    If the task ran more than once, a table lists its runs (replicas) and whether their results
    agree. The accepted result is marked with *.
    """
    with connect(url, token) as client:
        task = client.wait(task_id) if wait else client.get(task_id)
        explanation = client.explain(task_id)
    if json:
        print_json({**task.raw, "explanation": explanation})
        return
    print_fields(_task_fields(task, explanation))
    if len(task.replicas) > 1:
        columns = ("replica", "executor", "state", "verdict", "agreement", "output", "time")
        print()
        print_table(columns, map(replica_row, task.replicas), shrink_column="executor")
        print()
    print_cases(task)
    for stream in ("compile_stdout", "compile_stderr", "stdout", "stderr"):
        problem = task.unreadable.get(stream)
        _print_stream(stream, f"({problem} on the server)" if problem else getattr(task, stream))
    _print_exception(task)


def _format_error_class(task: Task) -> str | None:
    same = task.error_code == task.error_class
    return task.error_class if same else f"{task.error_class} ({task.error_code})"


def _print_exception(task: Task) -> None:
    """Print the stack frames of a Python exception, with their local variables."""
    if task.exception is None or not task.exception.frames:
        return
    print(f"\n--- {escape_unprintable(task.exception.type)}: values of the variables")
    for frame in task.exception.frames:
        print(escape_unprintable(f"{frame['file']}:{frame['line']} {frame['function']}"))
        for name, value in frame["locals"].items():
            print(escape_unprintable(f"    {name} = {value}"))


def _task_fields(task: Task, explanation: str) -> list[tuple[str, object]]:
    return [
        ("id", task.id),
        ("name", task.name),
        ("user", task.user),
        ("language", task.language),
        ("status", task.display_status),
        ("explanation", explanation),
        ("score", format_score(task)),
        ("exit code", task.exit_code),
        ("signal", task.signal),
        ("failed as", _format_error_class(task)),
        ("toolchain", task.toolchain and str(msgspec.convert(task.toolchain, ToolchainInfo))),
        ("sandbox", WEAK_ISOLATION_NOTICES.get(task.isolation or "")),
        ("compiled", "before (cached)" if task.compile_cached else None),
        ("time", format_seconds(task.wall_time)),
        ("CPU time", format_seconds(task.cpu_time)),
        ("memory", format_size(task.peak_memory)),
        ("written", format_size(task.bytes_written)),
        ("added", task.add_time),
        ("done", task.done_time),
        ("replicas", len(task.replicas)),
        ("agreement", format_agreement(task)),
        ("output files", ", ".join(str(f.get("name", "")) for f in task.outputs)),
        ("dropped files", ", ".join(task.outputs_dropped)),
    ]


def _print_stream(stream: str, text: str) -> None:
    if text:
        print(f"--- {stream}")
        print("\n".join(escape_unprintable(line) for line in text.splitlines()))


def logs(
    task_id: TaskId,
    follow: Annotated[
        bool, Option("--follow", "-f", help="Continue until the task is done.")
    ] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Print the output of a task.

    On a terminal, control characters are escaped. A file or pipe gets the exact bytes.
    """
    with connect(url, token) as client:
        streamer = OutputStreamer(client, task_id, keeps_styles=False)
        if follow or client.get(task_id).done:
            streamer.copy_until_done()
        else:
            streamer.copy_available()


def _print_dead_letters(client: Client, limit: int, *, json: bool) -> None:
    groups = client.dead_letters()[:limit]
    rows = [
        (item["name"], item["count"], item["latest"]["id"], item["failure_message"])
        for item in groups
    ]
    print_json_or_table(groups, ("group", "tasks", "latest", "cause"), rows, json=json)


# -- how tasks are shown ---------------------------------------------------------------------


def print_cases(task: Task) -> None:
    """Print a table of the task's test cases, if it has any."""
    columns = ("case", "verdict", "points", "time", "memory", "what is wrong")
    if task.cases:
        print_table(columns, map(_case_row, task.cases), overflow="fold")
    if len(task.cases) < task.case_count and task.done:
        is_complete = task.problem and len(task.cases) < MAX_INLINE_CASES
        rest = (
            "; the others are hidden or were skipped" if is_complete else ", the failed ones first"
        )
        print(f"{len(task.cases)} of {task.case_count} cases{rest}.")
    if task.problem and task.feedback and not any(case.feedback for case in task.cases):
        print(escape_controls(task.feedback.message))


def _case_row(case: Case) -> tuple[object, ...]:
    notes = [case.feedback.message] if case.feedback else []
    if case.test_isolation and case.test_isolation.get("unsupported"):
        notes.insert(0, "Unsupported.")
    if case.test_isolation and not case.test_isolation["isolated"]:
        notes.append(f"Not isolated. {case.test_isolation['reason']}")
    return (
        case.name or case.number,
        case.verdict or "not run",
        f"{case.points:g}/{case.max_points:g}" if case.max_points else "",
        format_seconds(case.wall_time)
        + (f" (fastest of {case.runs})" if (case.runs or 1) > 1 else ""),
        format_size(case.peak_memory),
        " ".join(notes),
    )


def format_agreement(task: Task) -> str:
    """Describe how many results agree with the accepted one. Empty if the task needs only one."""
    if task.quorum < 2:
        return ""
    if not task.agreeing_count:
        return f"{task.quorum // 2 + 1} of {task.quorum} must agree"
    return f"{task.agreeing_count} of {task.result_count} agree"


def replica_row(replica: Replica) -> tuple[object, ...]:
    """Return the cells for one run (replica) of a task in the table of ``accord show``."""
    executor = f"{replica.executor} of {replica.owner}" if replica.owner else replica.executor
    return (
        f"{replica.number}{' *' if replica.canonical else ''}",
        executor,
        OUTCOME_LABELS.get(replica.outcome, replica.outcome) or replica.phase or replica.state,
        replica.verdict or "",
        _validity_label(replica),
        (replica.digest or "")[:_DIGEST_PREFIX_CHARS],
        format_seconds(replica.wall_time),
    )


def _validity_label(replica: Replica) -> str:
    if replica.outcome == "validate_error":
        return "unreadable"
    label = VALIDITY_LABELS.get(replica.validity, replica.validity)
    return label if replica.outcome == "success" else ""
