"""A container's states, and the rules by which its own command behaves like Docker's pid 1."""

from __future__ import annotations

import enum
import posixpath
import re
import shlex
from collections.abc import Collection

import msgspec

from accord.apps.docker.config import parse_signal
from accord.client.workspace_model import IDLE_LOOP_PATTERN, End

SIGKILL = parse_signal("KILL")
_SIGTERM = parse_signal("TERM")
KILLED_EXIT_CODE = End(signal=SIGKILL).shell_exit_code
DAEMON_ERROR_EXIT_CODE = 125
"""What ``docker run`` exits with if the daemon fails."""
PROFILE_VARIABLES = ("ENV", "BASH_ENV")
_CRASH_SIGNALS = frozenset(map(parse_signal, ("ILL", "TRAP", "ABRT", "BUS", "FPE", "SEGV", "SYS")))
_DIRECTORY = r"([\w/.-]*/)?"
_SLEEP = r"sleep (inf|infinity|[\d.]+[smhd]?)"
_WAITING_PATTERN = re.compile(rf"{_DIRECTORY}({_SLEEP}|tail -[fF] /dev/null|cat|node)")
_PYTHON_PATTERN = re.compile(rf"{_DIRECTORY}python[\d.]*")
_SHELLS = ("sh", "ash", "bash", "dash")
_SHELL_PATTERN = re.compile(rf"{_DIRECTORY}({'|'.join(_SHELLS)})")
_SHELL_OPTION_PATTERN = re.compile(r"-[il]+|--login|--noprofile|--norc")
_SCRIPT_OPTION_PATTERN = re.compile(r"-[ceilux]+")


class Status(enum.StrEnum):
    """A container's state, as Docker names it."""

    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"
    DEAD = "dead"


class State(enum.Enum):
    """Where a container is in its life."""

    STOPPED = enum.auto()
    """Its command has not started, or has ended."""
    STARTING = enum.auto()
    """It waits for room, for its image, or for the start of its command."""
    RUNNING = enum.auto()
    STOPPING = enum.auto()
    """Its command runs, but ``docker stop`` has been called."""
    LOST = enum.auto()
    REMOVED = enum.auto()

    @property
    def is_running(self) -> bool:
        return self in (State.RUNNING, State.STOPPING)

    @property
    def is_active(self) -> bool:
        """Whether its command runs, or is about to."""
        return self.is_running or self is State.STARTING

    @property
    def is_final(self) -> bool:
        """Whether its command can never run again."""
        return self in (State.LOST, State.REMOVED)

    def advance(self, wanted: State) -> State:
        """Return ``wanted`` if it can follow this state, or else this state.

        Threads race to change a container's state. So a late one must not revive it.
        """
        return wanted if wanted in _NEXT_STATES[self] else self

    def describe(self, *, has_started: bool) -> Status:
        if self is State.LOST:
            return Status.DEAD
        if self.is_running:
            return Status.RUNNING
        return Status.EXITED if has_started else Status.CREATED


_NEXT_STATES = {
    State.STOPPED: {State.STARTING, State.LOST, State.REMOVED},
    State.STARTING: {State.RUNNING, State.STOPPED, State.LOST, State.REMOVED},
    State.RUNNING: {State.STOPPING, State.STOPPED, State.LOST, State.REMOVED},
    State.STOPPING: {State.STOPPED, State.LOST, State.REMOVED},
    State.LOST: {State.REMOVED},
    State.REMOVED: set(),
}


class IdleCommand(msgspec.Struct, frozen=True):
    """A command that only keeps its container alive."""

    argv: tuple[str, ...]
    restart_argv: tuple[str, ...]
    """It reads no profile, which an agent may have edited."""
    has_trap: bool = False
    """True if it handles SIGTERM, and so gets that signal even as pid 1."""

    def predict_exit_code(self, stop_signal: int, *, has_init: bool) -> int:
        """Return its exit code after ``docker stop``, which kills a pid 1 that has no handler."""
        if self.has_trap and stop_signal == _SIGTERM:
            return 0
        return End(signal=stop_signal).shell_exit_code if has_init else KILLED_EXIT_CODE

    def may_read_profile(self, variables: Collection[str]) -> bool:
        """Return whether its first start can run more than a restart does, given its variables' names."""
        is_shell = posixpath.basename(self.argv[0]) in _SHELLS
        names_profile = any(name in variables for name in PROFILE_VARIABLES)
        return is_shell and (self.argv != self.restart_argv or names_profile)


def find_idle_command(argv: tuple[str, ...]) -> IdleCommand | None:
    """Return None unless a command only waits. One that reads its input does until it gets some."""
    if _WAITING_PATTERN.fullmatch(" ".join(argv)):
        return IdleCommand(argv, argv)
    if _PYTHON_PATTERN.fullmatch(" ".join(argv)):
        return IdleCommand(argv, (*argv, "-S"))

    program, *arguments = argv
    if not _SHELL_PATTERN.fullmatch(program):
        return None
    if all(map(_SHELL_OPTION_PATTERN.fullmatch, arguments)):
        no_profile = ("--noprofile", "--norc") if posixpath.basename(program) == "bash" else ()
        return IdleCommand(argv, (program, *no_profile))

    *options, script = arguments
    if "c" not in "".join(options) or not all(map(_SCRIPT_OPTION_PATTERN.fullmatch, options)):
        return None
    if loop := IDLE_LOOP_PATTERN.fullmatch(script):
        # An executor knows a loop only in this form, in which no profile can be running.
        plain = (program, "-c", script)
        first = argv if argv == plain else (program, *options, f"exec {shlex.join(plain)}")
        return IdleCommand(first, plain, has_trap=bool(loop["trap"]))

    inner = find_idle_command((*script.removeprefix("exec ").split(" "),))
    if inner is None:
        return None
    # Without exec, an old dash would stay, as the parent of the command.
    return IdleCommand(
        (program, *options, f"exec {shlex.join(inner.argv)}"),
        (program, "-c", f"exec {shlex.join(inner.restart_argv)}"),
    )


class Ending(msgspec.Struct, frozen=True, kw_only=True):
    """How a container's own command has ended. In Docker it is pid 1, unless the container ``has_init``."""

    end: End
    has_init: bool = False
    is_idle: bool = False
    is_stopping: bool = False
    sent_signals: Collection[int] = ()
    """The signals that the harness has sent to it."""

    def would_survive_in_docker(self) -> bool:
        """Return whether it has ended by a signal that Linux does not deliver to pid 1."""
        signal = self.end.signal
        if not signal or self.has_init or self.is_stopping or SIGKILL in self.sent_signals:
            return False
        if self.is_idle:
            return True
        if signal == SIGKILL and self.end.out_of_memory:
            return False
        return signal not in _CRASH_SIGNALS and signal not in self.sent_signals

    def has_failed_while_idle(self) -> bool:
        """Return whether it should only have waited, but has failed, as after an agent broke a library."""
        is_disturbed = self.is_stopping or bool(self.sent_signals)
        return self.is_idle and bool(self.end.exit_code) and not is_disturbed

    def choose_exit_code(self) -> int:
        # Docker's pid 1 ignores a stop signal that it does not handle, and is killed later.
        if self.is_stopping and self.end.signal and not self.has_init:
            return KILLED_EXIT_CODE
        return self.end.shell_exit_code
