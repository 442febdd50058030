"""Checks a client's claim that a container's own command only waits, and so has no state."""

from __future__ import annotations

from pathlib import Path

_WAITING_PROGRAMS = ("sleep", "tail", "sh", "ash", "bash", "dash")


def is_only_waiting(agent_pid: int, command_pid: int) -> bool:
    """Return whether a container's only process is its command, and that is blocked.

    A login shell does not wait yet while it runs its profile. ``command_pid`` is the pid in the container.
    """
    try:
        children = _list_children(agent_pid)
        if len(children) != 1:
            return False

        # If it has not been scheduled between the two readings, it was blocked while it had no child.
        status = _read_status(children[0])
        if _list_children(children[0]) or _read_status(children[0]) != status:
            return False

        # A profile may have ended by starting a child that has outlived it.
        if _list_children(agent_pid) != children:
            return False
    except (FileNotFoundError, ProcessLookupError):  # it has just ended
        return False

    return (
        status["NSpid"].split()[-1] == str(command_pid)
        and status["Name"] in _WAITING_PROGRAMS
        and status["State"].startswith("S")
        and status["Threads"] == "1"
    )


def _list_children(pid: int) -> list[int]:
    return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_bytes().split())]


def _read_status(pid: int) -> dict[str, str]:
    """Return the fields of /proc/PID/status that stay the same while a process is blocked."""
    names = ("Name", "State", "NSpid", "Threads", "voluntary_ctxt_switches")
    lines = Path(f"/proc/{pid}/status").read_bytes().decode(errors="replace").split("\n")
    fields = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    return {name: fields[name] for name in names}
