"""``accord workspace``: long-lived containers for many commands."""

from __future__ import annotations

import contextlib
import functools
import os
import shlex
import shutil
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Annotated

from typer import Argument, Exit, Option, Typer

from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url, parse_duration, parse_memory
from accord.cli.output import print_fields, print_json, print_json_or_table
from accord.cli.terminal import ProgramOutput
from accord.client import AccordClientError
from accord.client.workspace_model import Command, Process, Workspace
from accord.client.workspaces import WorkspaceClient
from accord.core.model.units import format_duration

app = Typer(help="Use workspaces: long-lived containers for many commands.", no_args_is_help=True)
WorkspaceId = Annotated[str, Argument(metavar="ID", help="The workspace.")]
User = Annotated[
    str, Option("--user", "-u", help="The account to run as. Default: the template's.")
]
Timeout = Annotated[
    str, Option(metavar="DURATION", help="Pause the workspace this long from now, such as 30m.")
]


@contextlib.contextmanager
def _connect(url: str | None, token: str | None) -> Iterator[WorkspaceClient]:
    with connect(url, token) as client:
        yield WorkspaceClient(client)


@app.command()
def create(
    template: Annotated[
        str,
        Argument(
            help="A snapshot, an environment or an image's reference. Default: the executor's own programs."
        ),
    ] = "base",
    timeout: Timeout = "1h",
    memory: Annotated[
        str | None, Option(metavar="SIZE", help="The memory limit. Default: 512M.")
    ] = None,
    network: Annotated[
        bool, Option("--network", help="Reach the hosts that the server allows.")
    ] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Create a workspace, and print its ID.

    Examples:
      accord workspace shell $(accord workspace create)
    """
    seconds = parse_duration(timeout)
    memory_bytes = parse_memory(memory) if memory else None

    report = functools.partial(print, file=sys.stderr)
    with _connect(url, token) as client, client.report_pulls(template, report):
        workspace = client.create(
            template, timeout=seconds, on_timeout="pause", memory=memory_bytes, network=network
        )
    print(workspace.id)


@app.command(name="list")
def list_workspaces(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List your workspaces."""
    with _connect(url, token) as client:
        items = client.list_all()
    documents = [item.raw for item in items]
    columns = ("id", "state", "template", "losses", "executor", "expires", "metadata")
    rows = [
        (
            item.id,
            item.state,
            item.template,
            item.restart_count,
            item.executor,
            item.expires.partition(".")[0] + "Z",  # whole seconds leave room for the metadata
            _format_metadata(item),
        )
        for item in items
    ]
    print_json_or_table(documents, columns, rows, json=json)


def _format_metadata(workspace: Workspace) -> str:
    return " ".join(f"{key}:{value}" for key, value in workspace.metadata.items())


@app.command()
def show(workspace: WorkspaceId, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show a workspace: what runs in it now, its latest commands, and any losses."""
    with _connect(url, token) as client:
        item = client.get(workspace)
    if json:
        print_json(item.raw)
        return

    currency = "current" if item.checkpoint_current else "not current"
    summary = {
        "id": item.id,
        "state": item.state,
        "template": item.template,
        "created": item.created,
        "expires": item.expires,
        "executor": item.executor,
        "metadata": _format_metadata(item),
        "image": item.image,
        "progress": item.pull_progress,
        "refused": ", ".join(item.refused_hosts),
        "users": "root only" if item.single_user else "any",
        "checkpoint": f"{item.checkpoint or 'its template'} ({currency})",
    }
    fields = [(name, value) for name, value in summary.items() if value]
    for loss in item.restarts:
        fields.append(("loss", f"{loss.at}  {loss.reason} (cause: {loss.caused_by})"))
    for command in item.commands:
        fields.append(("command", f"{_format_command(command)}  ({command.outcome})"))
    fields += [("running", line) for line in _describe_running(item)]
    print_fields(fields)


def _format_command(command: Command) -> str:
    text = "\\n".join(command.command.splitlines())
    return f"cell: {text}" if command.is_cell else text


def _describe_running(workspace: Workspace) -> list[str]:
    if workspace.running is None:
        return ["unknown, because its executor does not respond"]
    if not workspace.running:
        return ["only background processes" if workspace.has_processes else "nothing"]
    return [
        f"{_format_command(command)}  (since {command.started}, {format_duration(command.seconds)})"
        for command in workspace.running
    ]


@app.command(name="exec", context_settings={"allow_interspersed_args": False})
def execute(
    workspace: WorkspaceId,
    command: Annotated[
        list[str], Argument(help="A program and its arguments, or one line for a shell.")
    ],
    user: User = "",
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a command with this one's input and output, and exit with its code.

    Examples:
      accord workspace exec ID 'cat > data.csv' < data.csv

      accord workspace exec ID cat result.png > result.png
    """
    command = command[1:] if command[:1] == ["--"] else command
    with _connect(url, token) as client:
        text = command[0] if len(command) == 1 else shlex.join(command)
        has_stdin = not sys.stdin.isatty()
        process = client.start(workspace, text, stdin=has_stdin, user=user)
        outputs = {
            "stdout": ProgramOutput("stdout", keeps_styles=True),
            "stderr": ProgramOutput("stderr", keeps_styles=True),
        }
        _attach(client, process, lambda name, data: outputs[name].write(data), has_stdin=has_stdin)


@app.command()
def shell(workspace: WorkspaceId, user: User = "", url: Url = None, token: Token = None) -> None:
    """Open an interactive shell."""
    if sys.platform == "win32" or not sys.stdin.isatty():
        raise CliError("A shell needs a Unix terminal. Use: accord workspace exec", EXIT_USAGE)
    import termios
    import tty

    with _connect(url, token) as client:
        env = {"TERM": os.environ.get("TERM", "xterm")}
        size = _measure_terminal()
        process = client.start(
            workspace, 'exec "$(command -v bash || echo sh)" -i', terminal=size, env=env, user=user
        )

        def resize(*_: object) -> None:
            with contextlib.suppress(AccordClientError):  # the process has ended
                client.resize(process, *_measure_terminal())

        signal.signal(
            signal.SIGWINCH, lambda *_: threading.Thread(target=resize, daemon=True).start()
        )
        settings = termios.tcgetattr(sys.stdin)
        try:
            tty.setraw(sys.stdin, termios.TCSANOW)
            _attach(client, process, _write_to_terminal, has_stdin=True)
        finally:
            termios.tcsetattr(sys.stdin, termios.TCSADRAIN, settings)


def _measure_terminal() -> tuple[int, int]:
    """Return the rows and columns."""
    size = shutil.get_terminal_size()
    return size.lines, size.columns


def _write_to_terminal(_stream: str, data: bytes) -> None:
    """Write the output of an interactive shell, which needs full control of the terminal."""
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def _attach(
    client: WorkspaceClient,
    process: Process,
    write: Callable[[str, bytes], None],
    *,
    has_stdin: bool,
) -> None:
    def send_input() -> None:
        try:
            while data := os.read(sys.stdin.fileno(), 128 << 10):
                client.write(process, data)
            client.close_input(process)
        except AccordClientError as error:
            if error.status != 422:  # 422 means that the process takes no more input
                print(f"accord: The input was cut off. {error}", file=sys.stderr)
                with contextlib.suppress(AccordClientError):  # the process has been lost
                    client.send_signal(process, 9)

    if has_stdin:
        threading.Thread(target=send_input, daemon=True).start()
    try:
        end = client.wait(process, write)
    except KeyboardInterrupt:
        client.send_signal(process, signal.SIGINT)
        raise
    if end.out_of_memory:
        print(
            "accord: A process was killed at the workspace's memory limit. Create one with more --memory.",
            file=sys.stderr,
        )
    raise Exit(end.shell_exit_code)


@app.command()
def pause(workspace: WorkspaceId, url: Url = None, token: Token = None) -> None:
    """End the processes and free the memory. The files stay until you delete the workspace."""
    with _connect(url, token) as client:
        client.pause(workspace)


@app.command()
def resume(
    workspace: WorkspaceId, timeout: Timeout = "1h", url: Url = None, token: Token = None
) -> None:
    """Resume a workspace, or give a running one a new timeout."""
    with _connect(url, token) as client:
        client.resume(workspace, parse_duration(timeout))


@app.command()
def restore(workspace: WorkspaceId, url: Url = None, token: Token = None) -> None:
    """Restart a workspace whose sandbox was lost from its last stored files, without its processes."""
    with _connect(url, token) as client:
        client.restore(workspace)


@app.command()
def snapshot(
    workspace: WorkspaceId,
    name: Annotated[str, Argument(help="New workspaces can start from this name.")],
    url: Url = None,
    token: Token = None,
) -> None:
    """Store a workspace's files as a template."""
    with _connect(url, token) as client:
        client.create_snapshot(workspace, name)


@app.command()
def delete(
    name: Annotated[str, Argument(metavar="ID", help="The workspace, or the name of a snapshot.")],
    is_snapshot: Annotated[bool, Option("--snapshot", help="Delete a snapshot.")] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Kill a workspace and delete its files, or delete a snapshot."""
    with _connect(url, token) as client:
        if is_snapshot:
            client.delete_snapshot(name)
        else:
            client.delete(name)
