"""Builds the command line and stdin of a compile or execute step, and derives its verdict."""

from __future__ import annotations

import functools
import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from accord.core.model.exception_records import parse_exception_info
from accord.core.model.failures import VERDICT_BY_LIMIT
from accord.core.model.masking import SecretMasker
from accord.core.model.result import StepResult, Verdict
from accord.core.model.scripts import forward_arguments
from accord.core.model.spec import Step
from accord.core.model.task import MAX_INLINE_STREAM_BYTES
from accord.executor.spool import OutputCapture
from accord.executor.toolchains import add_runtime_flags, has_filled_heap
from accord.ports.sandbox import Command, CommandResult, Sandbox
from accord.sandbox.launch.mounts import STDIN_MEMFD_NAME
from accord.system import disk, syscalls
from accord.system.disk import write_all

MAX_MEMORY_STDIN_BYTES = 64 << 20
"""Stdin up to this size is held in memory and is seekable. Larger input is piped from a file."""
_HEAP_ERROR_SEARCH_BYTES = 256 << 10
"""How much of the end of stderr is searched for an out-of-memory error. The error is followed by a
stack trace of up to 1,024 frames.
"""
_UNBUFFERED_ENV = {"PYTHONUNBUFFERED": "1", "PERL5OPT": "-M5;$|=1"}
"""Environment variables that make interpreters flush every line."""
_STDBUF_ENV = {"_STDBUF_O": "L"}
"""Environment variables that make libc flush every line, if the ``stdbuf`` library is preloaded."""


def build_argv(
    step: Step, recorder_dir: str, prefix: Sequence[str] = (), shell: str = "bash"
) -> tuple[str, ...]:
    """Return a step's command line. ``prefix`` is a wrapper that runs it, and ``shell`` replaces bash."""
    argv: tuple[str, ...]
    if isinstance(step.command, str):
        script = forward_arguments(step.command) if step.args else step.command
        argv = (shell, "-c", script, "accord", *step.args)
    elif step.command[0] == "bash":
        argv = (shell, *step.command[1:], *step.args)
    else:
        argv = add_runtime_flags((*step.command, *step.args), step.limits, recorder_dir)
    argv = (*prefix, *argv)
    if step.umask is None:
        return argv
    mask = step.umask if isinstance(step.umask, str) else f"{step.umask:o}"
    return (shell, "-c", 'umask "$0" && exec "$@"', mask, *argv)


@functools.cache
def live_output_env(*, in_image: bool = False) -> dict[str, str]:
    """Return the variables that make programs flush every line, as far as this host supports it."""
    if in_image:  # a program in an image cannot load the host's library
        return _UNBUFFERED_ENV
    candidates = (f"/usr/{directory}/coreutils/libstdbuf.so" for directory in ("libexec", "lib"))
    library = next((path for path in candidates if Path(path).exists()), None)
    return _UNBUFFERED_ENV | ({"LD_PRELOAD": library, **_STDBUF_ENV} if library else {})


@contextmanager
def open_anonymous_file(size: int, chunks: Iterable[bytes], temp_dir: Path) -> Iterator[int]:
    """Yield a read-only descriptor of a sealed memfd or an unlinked file with at most ``size`` bytes.

    The file has no path, inside or outside the sandbox, and the program cannot modify it.
    """
    in_memory = size <= MAX_MEMORY_STDIN_BYTES
    if in_memory:
        fd = syscalls.memfd_create(STDIN_MEMFD_NAME)
    else:
        fd, path = tempfile.mkstemp(prefix="stdin-", dir=temp_dir)
        Path(path).unlink()
    try:
        for chunk in chunks if in_memory else disk.while_room(fd, chunks):
            write_all(fd, chunk)
        if in_memory:
            syscalls.seal(fd)
        readonly_fd = os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_CLOEXEC)
    finally:
        os.close(fd)
    try:
        yield readonly_fd
    finally:
        os.close(readonly_fd)


def run_command(
    sandbox: Sandbox,
    command: Command,
    streams: Sequence[OutputCapture],
    secrets: Sequence[str],
    stop: Event,
) -> CommandResult:
    """Run a command, masking the secrets in its output."""
    stdout, stderr = (stream.append for stream in streams)
    if not secrets:
        return sandbox.run(command, stdout, stderr, stop)
    maskers = SecretMasker(secrets, stdout), SecretMasker(secrets, stderr)
    result = sandbox.run(command, *maskers, stop)
    maskers[0].end(truncated=result.stdout_truncated)
    maskers[1].end(truncated=result.stderr_truncated)
    return result


def verdict_of(result: CommandResult, failure_verdict: Verdict) -> Verdict:
    """Return a step's verdict; ``failure_verdict`` if it exits nonzero or is killed by a signal.

    An exceeded limit takes precedence: a program whose children were OOM-killed may still exit 0. Limits
    on processes and open files only explain a failure and have no verdict of their own.
    """
    if result.limit is not None and result.limit in VERDICT_BY_LIMIT:
        return VERDICT_BY_LIMIT[result.limit]
    return Verdict.OK if result.exit_code == 0 else failure_verdict


def hit_file_limit(stderr: OutputCapture) -> bool:
    """Return whether the compiler reported an oversized file. It deletes the file and exits as for a
    compile error.
    """
    head = stderr.read(0, MAX_INLINE_STREAM_BYTES)
    return b"File size limit exceeded" in head or b"File too large" in head


def hit_heap_limit(step: Step, result: CommandResult, stderr: OutputCapture) -> bool:
    """Return whether a runtime ran out of the heap that the memory limit gives it."""
    if result.limit or not stderr.size or isinstance(step.command, str):
        return False
    start = max(0, stderr.size - _HEAP_ERROR_SEARCH_BYTES)
    return has_filled_heap(step.command, result, stderr.read(start, _HEAP_ERROR_SEARCH_BYTES))


def step_result(result: CommandResult, secrets: Sequence[str]) -> StepResult:
    """Return a step's result, still without its streams."""
    has_exception = result.crash_record and result.exit_code
    return StepResult(
        exit_code=result.exit_code,
        signal=result.signal,
        wall_time=result.wall_time,
        cpu_time=result.cpu_time,
        peak_memory=result.peak_memory,
        processes=result.processes,
        bytes_written=result.bytes_written,
        limit=result.limit,
        exception=parse_exception_info(result.crash_record, secrets) if has_exception else None,
        stdout_truncated=result.stdout_truncated,
        stderr_truncated=result.stderr_truncated,
    )
