"""An unpacked environment, as a run uses it. ``environments.py`` fetches and caches it."""

from __future__ import annotations

import threading
from typing import Protocol

from accord.core.model.spec import Environment
from accord.ports.sandbox import ImageRoot, Mount

UnpackedEnvironment = Mount | ImageRoot
"""A mount of Python packages, or an image."""


class EnvironmentSource(Protocol):
    """Provides environments to runs: an ``EnvironmentCache``, possibly in another process."""

    def acquire(
        self, requested: Environment, slot: int, stop: threading.Event
    ) -> UnpackedEnvironment:
        """Return an environment for a sandbox. Call ``release`` afterwards."""

    def release(self, unpacked: UnpackedEnvironment) -> None:
        """Release what ``acquire`` returned."""


def package_variables(mount: Mount, path: str) -> dict[str, str]:
    """Return the variables that point programs to mounted packages. ``path`` is their usual PATH."""
    # Without the dot, a sandbox without namespaces would mistake a path under /tmp for its own /tmp.
    root = mount.target or f"/.{mount.source}"
    return {"PYTHONPATH": root, "PATH": f"{root}/.python/bin:{path}"}
