"""Commands for tasks: submit, list, show, logs, cancel, retry, and those for dead letters."""

from __future__ import annotations

from typing import Annotated

from typer import Argument, Exit, Option, Typer

from accord.cli.connection import connect, known
from accord.cli.errors import complain
from accord.cli.options import (
    ANSWER,
    CASES,
    FEW_LIMITS,
    LIMITS,
    QUORUM,
    RUN,
    Args,
    Asked,
    Files,
    Json,
    Keep,
    Key,
    Labels,
    Language,
    Limit,
    Name,
    NewFiles,
    Since,
    Source,
    Stdin,
    TaskId,
    Text,
    Token,
    Until,
    Url,
    User,
    Wait,
    WaitStopped,
    given,
    labels,
    takes,
)
from accord.cli.output import (
    print_facts,
    print_found,
    print_json,
    print_json_lines,
    print_status,
    print_table,
    printable,
)
from accord.cli.user.run import Copy, changes, exit_code_of, program, score, with_files
from accord.client import Case, Client, Replica, Task
from accord.core.model.units import format_seconds, format_size

dead = Typer(
    help="List tasks that failed for good by reason, and run them again.", no_args_is_help=True
)

_DIGEST = 12
"""Characters of a digest that are shown."""
_AGREEMENT = {
    "init": "not compared yet",
    "valid": "agrees",
    "invalid": "differs",
    "inconclusive": "not decided",
    "no_check": "not checked",
    "too_late": "too late",
}


@takes("after", "on_finish", "environment", "secret_env", *LIMITS, *RUN, *QUORUM, *CASES)
def submit(
    file: Annotated[str, Argument(help="A source file, a folder, a .zip file, or - for stdin.")],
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
    keep: Keep = None,
    key: Key = None,
    *,
    asked: Asked,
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
    commands = given(compile=compile_, execute=execute)
    fields = with_files(program(file, language, stdin, arg, commands), files)
    fields["name"] = name or fields["name"]
    with connect(url, token) as client:
        fields |= {"labels": labels(label), "priority": priority, "outputs": keep or ()}
        task = client.submit(key=key, **fields, **known(client, asked))
        if wait:
            task = await_(client, task.id)
    if json:
        print_json(task.raw)
    elif wait:
        print(" ".join(filter(None, (task.id, task.status, score(task)))))
        show_cases(task)
    else:
        print(task.id)
    if wait:
        raise Exit(exit_code_of(task))


def await_(client: Client, id_: str) -> Task:
    """Return the task when it is done. Whoever interrupts that is told how to cancel it."""
    try:
        return client.wait(id_)
    except KeyboardInterrupt:
        complain(f"task {id_} continues. To cancel it: accord cancel {id_}")
        raise


def list_(
    status: Annotated[
        list[str] | None, Option(help="Only tasks with this status. Can be repeated.")
    ] = None,
    label: Labels = None,
    batch: Annotated[str | None, Option(help="Only tasks of this batch.")] = None,
    user: User = None,
    since: Since = None,
    until: Until = None,
    text: Text = None,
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
        "dead": dead,
        "order": "oldest" if oldest else None,
    }
    with connect(url, token) as client:
        found = client.list(limit=limit, **filters)
        if json:
            print_json_lines(task.raw for task in found)
            return
        columns = ("id", "name", "language", "status", "verdict", "time", "memory")
        print_table(columns, [_row(task) for task in found], yielding="name")


def _row(task: Task) -> tuple[object, ...]:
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
    """Show a task: its status, its result and its output.

    If the task ran more than once, a table shows all replicas, and whether their results agree. The
    result of the task has a *.
    """
    with connect(url, token) as client:
        task = client.wait(task_id) if wait else client.get(task_id)
        why = client.explain(task_id)
    if json:
        print_json({**task.raw, "explanation": why})
        return
    print_facts(_facts(task, why))
    if len(task.replicas) > 1:
        columns = ("replica", "executor", "state", "verdict", "agreement", "output", "time")
        print()
        print_table(columns, map(replica_row, task.replicas), yielding="executor")
        print()
    show_cases(task)
    for stream in ("compile_stdout", "compile_stderr", "stdout", "stderr"):
        _show_text(stream, getattr(task, stream))
    _show_exception(task)


def _failed_as(task: Task) -> str | None:
    same = task.error_code == task.error_class
    return task.error_class if same else f"{task.error_class} ({task.error_code})"


def _show_exception(task: Task) -> None:
    """Print the lines that a Python program was at, with the values of its variables."""
    if task.exception is None or not task.exception.frames:
        return
    print(f"\n--- {printable(task.exception.type)}: values of the variables")
    for frame in task.exception.frames:
        print(printable(f"{frame['file']}:{frame['line']} {frame['function']}"))
        for name, value in frame["locals"].items():
            print(printable(f"    {name} = {value}"))


def _facts(task: Task, why: str) -> list[tuple[str, object]]:
    return [
        ("id", task.id),
        ("name", task.name),
        ("user", task.user),
        ("language", task.language),
        ("status", task.status),
        ("why", why),
        ("verdict", task.verdict),
        ("score", score(task)),
        ("exit code", task.exit_code),
        ("signal", task.signal),
        ("failed as", _failed_as(task)),
        ("compiled", "before (cached)" if task.compile_cached else None),
        ("time", format_seconds(task.wall_time)),
        ("processor", format_seconds(task.cpu_time)),
        ("memory", format_size(task.peak_memory)),
        ("written", format_size(task.written)),
        ("added", task.add_time),
        ("done", task.done_time),
        ("runs", len(task.replicas)),
        ("agreement", agreement(task)),
        ("kept", ", ".join(str(f.get("name", "")) for f in task.outputs)),
        ("not kept", ", ".join(task.outputs_dropped)),
    ]


def _show_text(stream: str, text: str) -> None:
    if text:
        print(f"--- {stream}")
        print("\n".join(printable(line) for line in text.splitlines()))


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
        copy = Copy(client, task_id)
        if follow or client.get(task_id).done:
            copy.to_the_end()
        else:
            copy.so_far()


def cancel(
    task_ids: Annotated[list[str], Argument(help="The ids of the tasks.")],
    wait: WaitStopped = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Cancel tasks. Their running programs are killed."""
    with connect(url, token) as client:
        for id_ in task_ids:
            task = client.cancel(id_)
            print_status(client.wait(id_) if wait else task, json=json)


@takes(*FEW_LIMITS, *RUN, *CASES)
def retry(
    task_id: TaskId,
    source: Source = None,
    files: NewFiles = None,
    stdin: Stdin = None,
    arg: Args = None,
    *,
    asked: Asked,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a done task again as a new task, and print the new id.

    Options change the new task.

    Example: accord retry 01JGZ4T3V5 --source mended.py --memory 1G
    """
    different = changes(source, stdin, arg, asked, files)
    with connect(url, token) as client:
        task = client.retry(task_id, **different)
    if json:
        print_json(task.raw)
    else:
        print(task.id)


# -- dead letters ---------------------------------------------------------------------------


@dead.command(name="list")
def list_dead(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the groups of dead letters, the largest group first.

    Example: accord dead list
    """
    with connect(url, token) as client:
        groups = client.dead()
    rows = [(one["name"], one["number"], one["latest"]["id"], one["why"]) for one in groups]
    print_found(groups, ("group", "tasks", "latest", "why"), rows, json=json)


@dead.command()
@takes(*FEW_LIMITS, *RUN, *ANSWER)
def replay(
    group: Annotated[str, Argument(help="The group's name, from the list.")],
    source: Source = None,
    stdin: Stdin = None,
    arg: Args = None,
    *,
    asked: Asked,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Submit all tasks of a group again, and print the new ids.

    Options change the new tasks.

    Examples:
      accord dead replay memory_limit:memory_limit:1f2e3d4c --memory 2G

      accord dead replay runtime_error:exception:1f2e3d4c --source mended.py
    """
    different = changes(source, stdin, arg, asked)
    with connect(url, token) as client:
        ids = client.replay(group, **different)
    if json:
        print_json(ids)
    else:
        print(*ids, sep="\n")


# -- how tasks are shown ---------------------------------------------------------------------


def show_cases(task: Task) -> None:
    """Print a table of a task's cases, if it has any."""
    columns = ("case", "verdict", "points", "time", "memory", "what is wrong")
    if task.cases:
        print_table(columns, map(_case_row, task.cases), overflow="fold")
    if len(task.cases) < task.all_cases and task.done:
        print(f"{len(task.cases)} of {task.all_cases} cases, the failed ones first.")


def _case_row(case: Case) -> tuple[object, ...]:
    return (
        case.name or case.number,
        case.verdict or "not run",
        f"{case.points:g}/{case.most_points:g}" if case.most_points else "",
        format_seconds(case.wall_time),
        format_size(case.peak_memory),
        case.finding.message if case.finding else "",
    )


def agreement(task: Task) -> str:
    """Return how many results agree with the task's; empty for a task that wants one result."""
    if task.quorum < 2:
        return ""
    if not task.agreeing:
        return f"{task.quorum // 2 + 1} of {task.quorum} must agree"
    return f"{task.agreeing} of {task.results} agree"


def replica_row(replica: Replica) -> tuple[object, ...]:
    """Return the cells of a replica in the table of ``accord show``."""
    where = f"{replica.executor} of {replica.owner}" if replica.owner else replica.executor
    return (
        f"{replica.number}{' *' if replica.canonical else ''}",
        where,
        replica.outcome or replica.phase or replica.state,
        replica.verdict or "",
        _agreement(replica),
        (replica.digest or "")[:_DIGEST],
        format_seconds(replica.wall_time),
    )


def _agreement(replica: Replica) -> str:
    if replica.outcome == "validate_error":
        return "unreadable"
    known = _AGREEMENT.get(replica.validity, replica.validity)
    return known if replica.outcome == "success" else ""
