"""The sandbox of this machine, for commands that run programs or start an executor."""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from accord.cli.errors import EXIT_UNAVAILABLE, CliError
from accord.config import Settings
from accord.core.model.errors import SandboxError
from accord.executor.probe import create_sandbox_provider
from accord.sandbox.launch.backends import UNSAFE, NoSandbox
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.obstacles import Obstacle, explain_no_sandbox, inspect_host
from accord.sandbox.uids import reserve_uids

ACCEPT_LANDLOCK: Mapping[str, Any] = {"judicator": {"min_isolation": "landlock"}}
"""The default settings of a user who runs only their own programs."""


class SandboxRefusal(CliError):
    """No sandbox works on this machine. The notes give the cause and the fix."""

    def __init__(self, obstacle: Obstacle) -> None:
        super().__init__("This machine cannot create a sandbox.", EXIT_UNAVAILABLE)
        for line in obstacle.describe():
            self.add_note(line)


@contextlib.contextmanager
def open_provider(settings: Settings) -> Iterator[tuple[Settings, LinuxSandboxProvider]]:
    """Yield a tested provider for one program at a time, and the settings with its uid.

    Raises SandboxRefusal, or SandboxError if a setting is wrong or an attack succeeds.
    """
    with contextlib.ExitStack() as stack:
        uid = stack.enter_context(reserve_uids(settings.executor.first_uid, 1))
        settings = replace(settings, executor=replace(settings.executor, first_uid=uid))
        try:
            provider = create_sandbox_provider(settings, reuse_self_test=True)
            stack.callback(provider.close)
            provider.isolation()
        except NoSandbox as error:
            if UNSAFE in error.rejected:
                raise SandboxError(error.rejected[UNSAFE]) from error
            machine = inspect_host(settings.sandbox, uid)
            raise SandboxRefusal(explain_no_sandbox(machine, error)) from error
        except OSError as error:  # a seccomp filter may deny any call
            frames = traceback.extract_tb(error.__traceback__)
            call = [frame.name for frame in frames if not frame.name.startswith("_")][-1]
            raise SandboxError(
                f"This machine cannot run programs, because {call} fails: {error}."
            ) from error
        yield settings, provider


@contextlib.contextmanager
def offer_unsafe_option() -> Iterator[None]:
    """Add to a refusal that the command can run without a sandbox."""
    try:
        yield
    except SandboxRefusal as refusal:
        refusal.add_note("Or, for programs that you trust, add this option: --unsafe-no-sandbox")
        raise


def check_sandbox(settings: Settings) -> str:
    """Return the backend that an executor with these settings will use. Raises like ``open_provider``."""
    # Opening a cgroup could move this process, and with it the services that it starts.
    polling = replace(settings, sandbox=replace(settings.sandbox, cgroup="poll"))
    with open_provider(polling) as (_, provider):
        return provider.backend
