"""Task commands: submit, list, show, logs, cancel, retry, and the dead letter commands."""

from __future__ import annotations

from typing import Annotated

from typer import Argument, Exit, Option, Typer

from accord.cli.connection import connect, resolve_dependency_ids
from accord.cli.errors import print_error
from accord.cli.options import (
    BASIC_LIMIT_OPTIONS,
    EXECUTION_OPTIONS,
    EXPECTED_OUTPUT_OPTIONS,
    LIMIT_OPTIONS,
    QUORUM_OPTIONS,
    TEST_CASE_OPTIONS,
    Args,
    Files,
    IdempotencyKey,
    Json,
    Labels,
    Language,
    Limit,
    Name,
    OutputPatterns,
    ReplacementFiles,
    SearchText,
    Since,
    Source,
    Stdin,
    TaskFields,
    TaskId,
    Token,
    Until,
    Url,
    UserFilter,
    Wait,
    WaitStopped,
    parse_labels,
    with_task_options,
    without_none,
)
from accord.cli.output import (
    escape_unprintable,
    print_fields,
    print_json,
    print_json_lines,
    print_json_or_table,
    print_status,
    print_table,
)
from accord.cli.user.run import (
    OutputStreamer,
    exit_code_of,
    format_score,
    program_fields,
    retry_overrides,
    with_files,
)
from accord.client import Case, Client, Replica, Task
from accord.core.model.units import format_seconds, format_size

dead_letters_app = Typer(
    help="List permanently failed tasks by cause, and replay them.", no_args_is_help=True
)

_DIGEST_PREFIX_CHARS = 12
_VALIDITY_LABELS = {
    "init": "not compared yet",
    "valid": "agrees",
    "invalid": "differs",
    "inconclusive": "not decided",
    "no_check": "not checked",
    "too_late": "too late",
}


@with_task_options(
    "after",
    "on_finish",
    "environment",
    "secret_env",
    *LIMIT_OPTIONS,
    *EXECUTION_OPTIONS,
    *QUORUM_OPTIONS,
    *TEST_CASE_OPTIONS,
)
def submit(
    file: Annotated[str, Argument(help="A source file, a directory, a .zip file, or - for stdin.")],
    language: Language = None,
    stdin: Stdin = None,
    arg: Args = None,
    files: Files = None,
    compile_: Annotated[
        str | None, Option("--compile", help="The command that compiles the program.")
    ] = None,
    execute: Annotated[
        str | None, Option(help="The command that runs the program. Default: from the language.")
    ] = None,
    name: Name = None,
    label: Labels = None,
    priority: Annotated[
        int,
        Option(
            min=-100,
            max=100,
            help="Higher priorities run first. Above 0: only for administrators.",
        ),
    ] = 0,
    keep: OutputPatterns = None,
    key: IdempotencyKey = None,
    *,
    asked: TaskFields,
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

      accord submit report.py --after last --keep '*.png'

      accord submit project.zip --compile 'make' --execute './main' --keep 'out/*'
    """
    commands = without_none(compile=compile_, execute=execute)
    fields = with_files(program_fields(file, language, stdin, arg, commands), files)
    fields["name"] = name or fields["name"]
    with connect(url, token) as client:
        fields |= {"labels": parse_labels(label), "priority": priority, "outputs": keep or ()}
        task = client.submit(key=key, **fields, **resolve_dependency_ids(client, asked))
        if wait:
            task = wait_for_task(client, task.id)
    if json:
        print_json(task.raw)
    elif wait:
        print(" ".join(filter(None, (task.id, task.status, format_score(task)))))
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
        list[str] | None, Option(help="Only tasks with this status. Can be repeated.")
    ] = None,
    label: Labels = None,
    batch: Annotated[str | None, Option(help="Only tasks of this batch.")] = None,
    user: UserFilter = None,
    since: Since = None,
    until: Until = None,
    text: SearchText = None,
    dead: Annotated[
        str | None,
        Option(help="Only this group of dead letters. accord dead list shows the groups."),
    ] = None,
    limit: Limit = 20,
    oldest: Annotated[bool, Option("--oldest", help="Oldest first.")] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """List tasks, newest first.

    Example: accord list --status pending --status running
    """
    filters = {
        "status": status,
        "label": label,
        "batch": batch,
        "user": user,
        "since": since,
        "until": until,
        "text": text,
        "dead_letter_group": dead,
        "order": "oldest" if oldest else None,
    }
    with connect(url, token) as client:
        tasks = client.list(limit=limit, **filters)
        if json:
            print_json_lines(task.raw for task in tasks)
            return
        columns = ("id", "name", "language", "status", "verdict", "time", "memory")
        print_table(columns, [_task_row(task) for task in tasks], shrink_column="name")


def _task_row(task: Task) -> tuple[object, ...]:
    return (
        task.id,
        task.name,
        task.language,
        task.status,
        task.verdict or task.reason or "",
        format_seconds(task.wall_time),
        format_size(task.peak_memory),
    )


def show(
    task_id: TaskId, json: Json = False, wait: Wait = False, url: Url = None, token: Token = None
) -> None:
    """Show a task's status, result and output.

    If the task ran more than once, a table lists its replicas and whether their results agree. The
    canonical result is marked with *.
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
        _print_stream(stream, getattr(task, stream))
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
        ("status", task.status),
        ("why", explanation),
        ("verdict", task.verdict),
        ("score", format_score(task)),
        ("exit code", task.exit_code),
        ("signal", task.signal),
        ("failed as", _format_error_class(task)),
        ("compiled", "before (cached)" if task.compile_cached else None),
        ("time", format_seconds(task.wall_time)),
        ("CPU time", format_seconds(task.cpu_time)),
        ("memory", format_size(task.peak_memory)),
        ("written", format_size(task.bytes_written)),
        ("added", task.add_time),
        ("done", task.done_time),
        ("runs", len(task.replicas)),
        ("agreement", format_agreement(task)),
        ("kept", ", ".join(str(f.get("name", "")) for f in task.outputs)),
        ("not kept", ", ".join(task.outputs_dropped)),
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
    """Print the output of a task."""
    with connect(url, token) as client:
        streamer = OutputStreamer(client, task_id)
        if follow or client.get(task_id).done:
            streamer.copy_until_done()
        else:
            streamer.copy_available()


def cancel(
    task_ids: Annotated[list[str], Argument(help="The ids of the tasks.")],
    wait: WaitStopped = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Cancel tasks. Their running programs are killed."""
    with connect(url, token) as client:
        for task_id in task_ids:
            task = client.cancel(task_id)
            print_status(client.wait(task_id) if wait else task, json=json)


@with_task_options(*BASIC_LIMIT_OPTIONS, *EXECUTION_OPTIONS, *TEST_CASE_OPTIONS)
def retry(
    task_id: TaskId,
    source: Source = None,
    files: ReplacementFiles = None,
    stdin: Stdin = None,
    arg: Args = None,
    *,
    asked: TaskFields,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a done task again as a new task, and print the new id.

    Options override the original task's settings.

    Example: accord retry 01JGZ4T3V5 --source fixed.py --memory 1G
    """
    overrides = retry_overrides(source, stdin, arg, asked, files)
    with connect(url, token) as client:
        task = client.retry(task_id, **overrides)
    if json:
        print_json(task.raw)
    else:
        print(task.id)


# -- dead letters ---------------------------------------------------------------------------


@dead_letters_app.command(name="list")
def list_dead_letters(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the groups of dead letters, the largest group first.

    Example: accord dead list
    """
    with connect(url, token) as client:
        groups = client.dead_letters()
    rows = [
        (group["name"], group["count"], group["latest"]["id"], group["failure_message"])
        for group in groups
    ]
    print_json_or_table(groups, ("group", "tasks", "latest", "why"), rows, json=json)


@dead_letters_app.command()
@with_task_options(*BASIC_LIMIT_OPTIONS, *EXECUTION_OPTIONS, *EXPECTED_OUTPUT_OPTIONS)
def replay(
    group: Annotated[str, Argument(help="The group's name, from the list.")],
    source: Source = None,
    stdin: Stdin = None,
    arg: Args = None,
    *,
    asked: TaskFields,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Submit all tasks of a group again, and print the new ids.

    Options override the original tasks' settings.

    Examples:
      accord dead replay memory_limit:memory_limit:1f2e3d4c --memory 2G

      accord dead replay runtime_error:exception:1f2e3d4c --source fixed.py
    """
    overrides = retry_overrides(source, stdin, arg, asked)
    with connect(url, token) as client:
        ids = client.replay(group, **overrides)
    if json:
        print_json(ids)
    else:
        print(*ids, sep="\n")


# -- how tasks are shown ---------------------------------------------------------------------


def print_cases(task: Task) -> None:
    """Print a table of the task's test cases, if it has any."""
    columns = ("case", "verdict", "points", "time", "memory", "what is wrong")
    if task.cases:
        print_table(columns, map(_case_row, task.cases), overflow="fold")
    if len(task.cases) < task.case_count and task.done:
        print(f"{len(task.cases)} of {task.case_count} cases, the failed ones first.")


def _case_row(case: Case) -> tuple[object, ...]:
    return (
        case.name or case.number,
        case.verdict or "not run",
        f"{case.points:g}/{case.max_points:g}" if case.max_points else "",
        format_seconds(case.wall_time),
        format_size(case.peak_memory),
        case.feedback.message if case.feedback else "",
    )


def format_agreement(task: Task) -> str:
    """Describe how many results agree with the canonical one. Empty if the quorum is 1."""
    if task.quorum < 2:
        return ""
    if not task.agreeing_count:
        return f"{task.quorum // 2 + 1} of {task.quorum} must agree"
    return f"{task.agreeing_count} of {task.result_count} agree"


def replica_row(replica: Replica) -> tuple[object, ...]:
    """Return the cells of a replica in the table of ``accord show``."""
    executor = f"{replica.executor} of {replica.owner}" if replica.owner else replica.executor
    return (
        f"{replica.number}{' *' if replica.canonical else ''}",
        executor,
        replica.outcome or replica.phase or replica.state,
        replica.verdict or "",
        _validity_label(replica),
        (replica.digest or "")[:_DIGEST_PREFIX_CHARS],
        format_seconds(replica.wall_time),
    )


def _validity_label(replica: Replica) -> str:
    if replica.outcome == "validate_error":
        return "unreadable"
    label = _VALIDITY_LABELS.get(replica.validity, replica.validity)
    return label if replica.outcome == "success" else ""
