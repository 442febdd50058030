"""Choose the best kind of box that can be made here, or the one that was set.

A kind that can be had but does not hold is an error, never a reason to take a lesser one.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.ports.sandbox import Mount
from accord.sandbox.launch.bwrap import BwrapLauncher, Spawner, StartedBox, find_bwrap
from accord.sandbox.launch.landlock import LandlockLauncher
from accord.sandbox.launch.mounts import Features

USER_NAMESPACE, ROOT, LANDLOCK, UNSAFE = "bwrap", "bwrap-root", "landlock", "unsafe-none"
BY_THEMSELVES = (USER_NAMESPACE, ROOT, LANDLOCK)
"""The kinds that ``auto`` tries, in this order. The last kind must be asked for."""
_SYS_ADMIN = 1 << 21


class NoBox(SandboxError):
    """This machine allows none of the kinds that may be taken."""


class BoxLauncher(Protocol):
    """Starts boxes of one kind."""

    interpreter: str
    recorder: str
    """See ports.sandbox.Sandbox."""

    def start(
        self,
        uid: int,
        disk: int,
        mounts: Sequence[Mount],
        *,
        network: bool = False,
        preloads: str = "",
    ) -> StartedBox:
        """Start a box of that uid. Raises SandboxError, with what to change."""

    def close(self) -> None:
        """Release its files; may be called twice."""


class BoxKinds:
    """The kind of box in use. ``try_next`` goes on to the next lesser one where no box of it can be made."""

    def __init__(self, settings: SandboxSettings, spawner: Spawner, *, counted: bool) -> None:
        kinds = BY_THEMSELVES if settings.kind == "auto" else (settings.kind,)
        if not {*kinds} <= {*BY_THEMSELVES, UNSAFE}:
            known = ", ".join(("auto", *BY_THEMSELVES, UNSAFE))
            raise SandboxError(f"sandbox.kind is {settings.kind!r}; it must be one of {known}.")
        if settings.bwrap:
            find_bwrap(settings.bwrap)
        self._settings = settings
        self._spawner = spawner
        self._counted = counted
        self._left = list(kinds)
        self.missed: dict[str, str] = {}
        """The reason why it is not one of these kinds."""
        self.kind = ""
        self.launcher: BoxLauncher = self._next()

    def try_next(self, why: SandboxError) -> None:
        """Go on to the next kind. Raises SandboxError where there is none."""
        self.missed[self.kind] = why.message
        self.launcher.close()
        self.launcher = self._next()

    def _next(self) -> BoxLauncher:
        while self._left:
            self.kind = self._left.pop(0)
            try:
                return self._made(self.kind)
            except SandboxError as error:
                self.missed[self.kind] = error.message
        if len(self.missed) == 1:
            raise NoBox(*self.missed.values())
        tried = " ".join(f"[{kind}] {why}" for kind, why in self.missed.items())
        raise NoBox(f"This machine cannot create boxes, so it cannot run programs. {tried}")

    def _made(self, kind: str) -> BoxLauncher:
        if kind in (LANDLOCK, UNSAFE):
            return LandlockLauncher(
                self._spawner,
                self._settings.scratch,
                uncounted_memory=self._counted,
                bare=kind == UNSAFE,
            )
        if kind == ROOT and not may_mount():
            raise SandboxError(
                "Boxes without user namespaces need root with the capability SYS_ADMIN. In Docker: run the "
                "container with '--user 0:0 --cap-add SYS_ADMIN --cap-add NET_ADMIN --security-opt "
                "seccomp=unconfined --security-opt apparmor=unconfined'."
            )
        made = BwrapLauncher(
            find_bwrap(self._settings.bwrap),
            self._spawner,
            uncounted_memory=self._counted,
            warm=self._settings.warm,
        )
        made.features = Features(user_namespace=kind == USER_NAMESPACE)
        return made


def may_mount() -> bool:
    if os.geteuid() != 0:
        return False
    lines = Path("/proc/self/status").read_text().splitlines()
    return any(line.startswith("CapEff:") and int(line[7:], 16) & _SYS_ADMIN for line in lines)
