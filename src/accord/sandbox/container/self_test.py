"""Checks that a container is safe, before the executor offers any.

It repeats the escape attempts with which the sandboxes of tasks are tested, because a container has
more privileges than a task.
"""

from __future__ import annotations

import contextlib
import json
import os
import threading
from collections.abc import Iterable
from pathlib import Path

from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, CommandResult, OutputSink
from accord.sandbox.container.container import Container, ContainerSpec
from accord.sandbox.container.runtime import Runtime
from accord.sandbox.selftest import SelfTest

_HARMLESS_ATTACKS = ("become root", "watch which programs others start")
"""The attacks that may succeed in a container.

Its root user has no privileges on the host, and watching its overlay file system reveals nothing of other
sandboxes.
"""
_SUID_DUMPABLE_PATH = Path("/proc/sys/fs/suid_dumpable")


def run_self_test(runtime: Runtime, clock: Clock) -> dict[str, str]:
    """Return each attack's outcome. Raises SandboxError if one succeeds, or if no container can start."""
    # In this debug mode, a helper becomes dumpable when it switches to its user. See proc_sys_fs(5).
    if _SUID_DUMPABLE_PATH.exists() and _SUID_DUMPABLE_PATH.read_text().strip() == "1":
        raise SandboxError(
            "With fs.suid_dumpable=1, a container could tamper with the files that are copied out "
            "of it. Run 'sudo sysctl fs.suid_dumpable=0'."
        )

    spec = ContainerSpec(user="", memory_bytes=128 * MIB, disk_bytes=MIB, processes=8)
    with contextlib.closing(Container(runtime, spec, clock)) as container:
        first_uid = container.group.zygote.ids.first_uid
        uid = first_uid if runtime.host.switches_uid else os.geteuid()
        test = SelfTest(runtime.host.spawner, runtime.host.interpreter, uid)
        return test.run(_TestedContainer(container), _HARMLESS_ATTACKS)


class _TestedContainer:
    """Implements ``TestedSandbox`` as the container's root, for programs with little input and output."""

    def __init__(self, container: Container) -> None:
        self._container = container

    def write(self, path: str, chunks: Iterable[bytes], /) -> None:
        self._run(("write", json.dumps([path])), b"".join(chunks), is_helper=True)

    def run(
        self, command: Command, stdout: OutputSink, _stderr: OutputSink, _stop: threading.Event, /
    ) -> CommandResult:
        status, output = self._run(command.argv, b"", is_helper=False)
        stdout(output)
        return CommandResult(exit_code=status, wall_time=0.0, cpu_time=0.0, peak_memory=0)

    def _run(self, argv: Iterable[str], stdin: bytes, *, is_helper: bool) -> tuple[int, bytes]:
        _, (status_fd, input_fd, *output_fds) = self._container.request(
            "spawn",
            argv=[*argv],
            cwd="/root",
            env={},
            user="root",
            is_default_user=False,
            is_helper=is_helper,
            has_terminal=False,
        )
        with os.fdopen(input_fd, "wb") as file:
            file.write(stdin)
        output = b"".join(map(_read_and_close, output_fds))
        status = _read_and_close(status_fd).partition(b" ")[0]
        return int(status or -1), output


def _read_and_close(fd: int) -> bytes:
    with os.fdopen(fd, "rb") as file:
        return file.read()
