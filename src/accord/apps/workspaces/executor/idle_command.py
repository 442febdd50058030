"""Checks a client's claim that a container's own command only waits, and so has no state."""

from __future__ import annotations

from pathlib import Path

from accord.client.workspace_model import IDLE_LOOP_PATTERN

_WAITING_PROGRAMS = ("sleep", "tail", "sh", "ash", "bash", "dash")
_MAX_COMMAND_LINE_BYTES = 4096


def is_only_waiting(agent_pid: int, command_pid: int) -> bool:
    """Return whether a container's only process is its command, and that is blocked.

    A loop around ``sleep`` may have that child. A login shell does not wait yet while it runs its profile.
    ``command_pid`` is the pid in the container.
    """
    try:
        children = _list_children(agent_pid)
        if len(children) != 1:
            return False

        # If it has not been scheduled between the two readings, it was blocked while it had these children.
        status = _read_status(children[0])
        grandchildren = _list_children(children[0])
        if grandchildren and not _is_sleeping_loop(children[0], grandchildren):
            return False
        if _read_status(children[0]) != status:
            return False

        # A profile may have ended by starting a child that has outlived it.
        if _list_children(agent_pid) != children:
            return False
    except (FileNotFoundError, ProcessLookupError):  # it has just ended
        return False

    return (
        status["NSpid"].split()[-1] == str(command_pid)
        and status["Name"] in _WAITING_PROGRAMS
        and _is_blocked(status)
    )


def _is_sleeping_loop(pid: int, children: list[int]) -> bool:
    with Path(f"/proc/{pid}/cmdline").open(errors="replace") as file:
        arguments = file.read(_MAX_COMMAND_LINE_BYTES).split("\0")[1:]

    match arguments, children:
        case ["-c", script, ""], [child] if IDLE_LOOP_PATTERN.fullmatch(script):
            status = _read_status(child)
            return status["Name"] == "sleep" and _is_blocked(status) and not _list_children(child)
        case _:
            return False


def _is_blocked(status: dict[str, str]) -> bool:
    return status["State"].startswith("S") and status["Threads"] == "1"


def _list_children(pid: int) -> list[int]:
    return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_bytes().split())]


def _read_status(pid: int) -> dict[str, str]:
    """Return the fields of /proc/PID/status that stay the same while a process is blocked."""
    names = ("Name", "State", "NSpid", "Threads", "voluntary_ctxt_switches")
    lines = Path(f"/proc/{pid}/status").read_bytes().decode(errors="replace").split("\n")
    fields = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    return {name: fields[name] for name in names}
