"""Finds the git indexes among a container's restored files, and refreshes one.

An index has each file's inode number and change time, which a restore cannot keep. Until git has compared
the contents again, commands such as ``git merge --abort`` take every file for modified.
"""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import stat

from accord.sandbox.guest.container.accounts import open_regular_file
from accord.sandbox.guest.container.faults import Refusal, find_mode

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

_MAX_PATH_BYTES = 4096
_MAX_OUTPUT_BYTES = 64 << 10
_QUIET_VARIABLES = {
    "GIT_NO_LAZY_FETCH": "1",
    "GIT_TRACE2": "0",
    "GIT_TRACE2_EVENT": "0",
    "GIT_TRACE2_PERF": "0",
}
_QUIET_SETTINGS = (
    "core.fsmonitor=",  # old versions would run "false" as a program
    "core.hooksPath=/dev/null",
    "splitIndex.maxPercentChange=100",  # write no new shared index
)
_DISABLING_SETTINGS = {
    "filter": ("clean=", "process=", "required=false"),
    "hook": ("event=", "enabled=false"),
}
"""For each section whose subsections name programs, what keeps one of them from running."""
_REFRESH = (
    "update-index",
    "-q",
    "--unmerged",
    "--ignore-missing",
    "--ignore-submodules",
    "--refresh",
)


class RestoredIndexes:
    """Collects the git directories whose index a layer has written. This runs in the agent."""

    def __init__(self) -> None:
        self._git_dirs: set[str] = set()
        self._git_files: set[str] = set()
        self._work_tree_by_git_dir: dict[str, str] = {}

    def note_file(self, path: str) -> None:
        directory, name = os.path.split(path)
        if name == "index":
            self._git_dirs.add(directory)
        elif name == ".git":
            self._git_files.add(path)

    def take(self) -> tuple[str, str, str] | None:
        """Return the next index's owner as ``UID:GID``, its directory and its work tree. Raises OSError."""
        while self._git_files:
            work_tree = os.path.dirname(path := self._git_files.pop())
            if git_dir := _read_pointer(path):
                self._work_tree_by_git_dir[git_dir] = work_tree

        while self._git_dirs:
            git_dir = self._git_dirs.pop()
            is_file = stat.S_ISREG(find_mode(f"{git_dir}/index", follows_links=False))
            if is_file and find_mode(f"{git_dir}/HEAD", follows_links=False):
                status = os.lstat(f"{git_dir}/index")
                return f"{status.st_uid}:{status.st_gid}", git_dir, self._find_work_tree(git_dir)
        return None

    def _find_work_tree(self, git_dir: str) -> str:
        """Return where git has to run. If the repository has ``core.worktree``, any directory will do."""
        if os.path.basename(git_dir) == ".git":
            return os.path.dirname(git_dir)
        if git_file := _read_pointer(f"{git_dir}/gitdir"):  # from "git worktree add"
            return os.path.dirname(git_file)
        return self._work_tree_by_git_dir.get(git_dir, git_dir)


def _read_pointer(path: str) -> str:
    """Return the absolute path in a ``.git`` or ``gitdir`` file, or "" if there is no such file."""
    with contextlib.suppress(Refusal), open(open_regular_file(path, os.O_RDONLY), "rb") as file:
        target = os.fsdecode(file.read(_MAX_PATH_BYTES)).removeprefix("gitdir: ").rstrip("\r\n")
        return os.path.normpath(os.path.join(os.path.dirname(path), target))
    return ""


def refresh_index(
    git_dir: str, work_tree: str, home: str, search_path: str, timeout: float
) -> None:
    """Refresh an index with the container's own git. Raises OSError, also after ``timeout`` seconds.

    This runs in a helper, as the index's owner.
    """
    index = f"{git_dir}/index"
    git = _find_git(search_path)
    if git is None or os.path.lexists(f"{index}.lock"):
        return
    os.chdir(work_tree)
    old_index = os.stat(index)
    old_directory = os.stat(git_dir)
    env = {"HOME": home, "PATH": search_path, **_QUIET_VARIABLES}

    signal.signal(signal.SIGALRM, _raise_timeout)
    signal.setitimer(signal.ITIMER_REAL, timeout)
    try:
        argv = [git, f"--git-dir={git_dir}"]
        if (settings := _list_quiet_settings(argv, env)) is not None:
            options = [word for setting in settings for word in ("-c", setting)]
            _run([*argv, *options, *_REFRESH], env)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        with contextlib.suppress(FileNotFoundError):  # only a git that was killed leaves it
            os.unlink(f"{index}.lock")

        # Git compares the contents of files that are not older than the index, so the old time is safe.
        os.chmod(index, stat.S_IMODE(old_index.st_mode))
        for path, status in ((index, old_index), (git_dir, old_directory)):
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def _find_git(search_path: str) -> str | None:
    """Return the first git that no other user has put there, who would otherwise get to run as this one."""
    for directory in filter(os.path.isabs, search_path.split(":")):
        path = os.path.join(directory, "git")
        if not (stat.S_ISREG(find_mode(path)) and os.access(path, os.X_OK)):
            continue

        owners = {os.lstat(path).st_uid, os.stat(path).st_uid}
        is_from_host = os.statvfs(directory).f_flag & os.ST_RDONLY
        if is_from_host or owners <= {0, os.getuid()}:
            return path
    return None


def _list_quiet_settings(git_argv: list[str], env: dict[str, str]) -> list[str] | None:
    """Return the settings under which git runs no other program, or None if that cannot be ensured."""
    pattern = rf"^({'|'.join(_DISABLING_SETTINGS)})\..*\."
    exit_code, output = _run([*git_argv, "config", "-z", "--get-regexp", pattern], env)
    if exit_code not in (0, 1) or len(output) >= _MAX_OUTPUT_BYTES:  # 1 means that none matches
        return None

    settings = [*_QUIET_SETTINGS]
    keys = (entry.partition("\n")[0] for entry in os.fsdecode(output).split("\0")[:-1])
    for subsection in {key.rpartition(".")[0] for key in keys}:
        if "=" in subsection:  # "git -c" would take that for the end of the key
            return None
        values = _DISABLING_SETTINGS.get(subsection.partition(".")[0], ())
        settings += [f"{subsection}.{value}" for value in values]
    return settings


def _run(argv: list[str], env: dict[str, str]) -> tuple[int, bytes]:
    """Return a program's exit code, and the start of its output."""
    read_fd, write_fd = os.pipe()
    streams = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDWR, 0),
        (os.POSIX_SPAWN_DUP2, write_fd, 1),
        (os.POSIX_SPAWN_DUP2, 0, 2),
    ]
    pid = os.posix_spawn(argv[0], argv, env, file_actions=streams, setsid=True)
    os.close(write_fd)

    # At the memory limit, the kernel must kill git, and not the agent. It may have ended already.
    with (
        contextlib.suppress(FileNotFoundError, PermissionError, ProcessLookupError),
        open(f"/proc/{pid}/oom_score_adj", "wb", buffering=0) as score,
    ):
        score.write(b"1000")

    try:
        with open(read_fd, "rb") as pipe:
            output = pipe.read(_MAX_OUTPUT_BYTES)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    finally:
        os.killpg(pid, signal.SIGKILL)  # after a timeout, or what it has left behind
        status = os.waitpid(pid, 0)[1]
    return os.waitstatus_to_exitcode(status), output


def _raise_timeout(*_: object) -> NoReturn:
    raise TimeoutError(errno.ETIMEDOUT, "Git has not ended in time")
