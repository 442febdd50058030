"""What a sandbox provider offers to containers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec

from accord.ports.sandbox import Mount, SandboxProvider
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.launch.bwrap import Spawner


class ContainerHost(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a machine with user namespaces that containers share with its sandboxes."""

    spawner: Spawner
    accounting: Accounting
    interpreter: str
    interpreter_mounts: Sequence[Mount]
    switches_uid: bool


class ContainerProvider(SandboxProvider, Protocol):
    """A sandbox provider that an executor can also ask for containers."""

    def get_container_host(self) -> ContainerHost:
        """Raises SandboxError, with a remedy, if it can run none. Call ``isolation`` first."""
