"""Repeats the attacks of the sandbox's self-test in a workspace, which has more privileges than a task."""

from __future__ import annotations

import contextlib
import json
import os
import threading
from collections.abc import Iterable

from accord.apps.workspaces.executor.sandbox import AgentLauncher, Sandbox, SandboxLimits
from accord.core.model.limits import MIB
from accord.ports.sandbox import Command, CommandResult, OutputSink
from accord.sandbox.selftest import SelfTest

_HARMLESS_ATTACKS = ("become root", "watch which programs others start")
"""The first only seems to succeed. The second gets a watch on an overlay, which sees nothing of others."""


def run_self_test(launcher: AgentLauncher) -> None:
    """Raises SandboxError if a workspace cannot start here, or if an attack succeeds."""
    limits = SandboxLimits(memory=128 * MIB, disk=MIB, processes=8)
    with contextlib.closing(Sandbox(launcher, None, (), limits)) as sandbox:
        test = SelfTest(launcher.bwrap.spawner, launcher.bwrap.interpreter, launcher.uid)
        test.run(_Adapter(sandbox), _HARMLESS_ATTACKS)


class _Adapter:
    """Implements ``TestedSandbox``. The attacks read their input and write their output in small amounts."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox

    def write(self, path: str, chunks: Iterable[bytes], /) -> None:
        self._run(("write", json.dumps([path])), b"".join(chunks), is_helper=True)

    def run(
        self, command: Command, stdout: OutputSink, _stderr: OutputSink, _stop: threading.Event, /
    ) -> CommandResult:
        status, output = self._run(command.argv, b"", is_helper=False)
        stdout(output)
        return CommandResult(exit_code=status, wall_time=0.0, cpu_time=0.0, peak_memory=0)

    def _run(self, argv: Iterable[str], stdin: bytes, *, is_helper: bool) -> tuple[int, bytes]:
        options = {"argv": [*argv], "cwd": "/root", "env": {}, "is_helper": is_helper}
        pipes = [os.pipe() for _ in range(3)]
        (status_fd, status_end), (input_end, input_fd), (output_fd, output_end) = pipes
        with open(status_fd, "rb") as status, open(output_fd, "rb") as output:  # noqa: PTH123
            try:
                with open(input_fd, "wb") as file:  # noqa: PTH123
                    fds = [status_end, input_end, output_end, output_end]
                    self._sandbox.request("spawn", json.dumps(options), fds=fds)
                    file.write(stdin)
            finally:
                for fd in (status_end, input_end, output_end):
                    os.close(fd)
            text = output.read()
            return int(status.read() or -1), text
