"""Selects the sandbox backend: the configured one, or the strongest that works on this machine.

The self-test tries known escapes from inside a sandbox. A backend that starts but fails it is an
error, never a reason to fall back to a weaker one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.ports.sandbox import Mount, Preload, Sandbox
from accord.sandbox.guest.frames import SandboxFrame
from accord.sandbox.launch.bwrap import BwrapLauncher, Spawner, StartedSandbox, find_bwrap
from accord.sandbox.launch.landlock import LandlockLauncher
from accord.sandbox.launch.mounts import BwrapFeatures
from accord.sandbox.uids import can_mount, can_stage_paths, is_host_root
from accord.system import syscalls

BWRAP_USERNS = "bwrap"
BWRAP_ROOT = "bwrap-root"
LANDLOCK = "landlock"
UNSAFE = "unsafe-none"
AUTO_BACKENDS = (BWRAP_USERNS, BWRAP_ROOT, LANDLOCK)
"""The backends that ``auto`` tries, in order. ``unsafe-none`` must be requested explicitly."""


class NoSandbox(SandboxError):
    """None of the permitted backends works on this machine."""

    rejected: Mapping[str, str]
    """The reason for each backend that was tried."""


class SandboxLauncher(Protocol):
    """Starts sandboxes with one backend."""

    interpreter: str
    runtime_dir: str
    """Where programs find the files of guest/runtime; empty if they cannot."""
    switches_uid: bool
    """True if each slot has a uid of its own. Otherwise all sandboxes have the executor's."""
    has_namespaces: bool
    """True if each sandbox has its own mounts, process ids and network."""

    @property
    def has_user_namespaces(self) -> bool:
        """True if its sandboxes also have user namespaces, which images and containers need."""

    @property
    def interpreter_mounts(self) -> Sequence[Mount]:
        """The files that ``interpreter`` needs, beside the system's."""

    def prepare_toolchain(
        self, mounts: Sequence[Mount], open_sandbox: Callable[[Mount], Sandbox]
    ) -> None:
        """Do what makes a Python among these mounts start faster, unless that has been done."""

    @property
    def features(self) -> BwrapFeatures | None:
        """The optional features in use, or None if the backend has none."""

    def adopt_features(self, features: BwrapFeatures) -> None:
        """Use the features with which this backend has passed the self-test in another process."""

    def disable_failed_feature(self, error: SandboxError) -> str | None:
        """Stop using the optional feature that caused ``error``, and return what that means for isolation.

        Return None if the error has another cause, so that a second attempt would not help.
        """

    def identify(self) -> tuple[object, ...] | None:
        """Return the key under which a passed self-test is cached, or None if it must always run."""

    def start(
        self,
        uid: int,
        disk: int,
        mounts: Sequence[Mount],
        *,
        network: bool = False,
        preload: Preload = Preload(),
        confidential: bool = False,
    ) -> StartedSandbox:
        """Start a sandbox that runs as ``uid``, with ``disk`` bytes of space. Raises SandboxError with a
        remedy.
        """

    def attach_router(self, started: StartedSandbox, uid: int) -> SandboxFrame:
        """Give a sandbox a network interface. Raises SandboxError, and always does without namespaces.

        Return a frame whose descriptors are the router's sockets. The caller closes it.
        """

    def close(self) -> None:
        """Close the launcher's descriptors. Idempotent."""


class BackendSelector:
    """Holds the current backend. ``try_next`` falls back to the next weaker one."""

    def __init__(self, settings: SandboxSettings, spawner: Spawner, *, has_cgroup: bool) -> None:
        backends = AUTO_BACKENDS if settings.backend == "auto" else (settings.backend,)
        if not {*backends} <= {*AUTO_BACKENDS, UNSAFE}:
            choices = ", ".join(("auto", *AUTO_BACKENDS, UNSAFE))
            raise SandboxError(
                f"sandbox.backend is {settings.backend!r}; it must be one of {choices}."
            )
        if settings.bwrap:
            find_bwrap(settings.bwrap)
        self._settings = settings
        self._spawner = spawner
        self._has_cgroup = has_cgroup
        self._untried = list(backends)
        self.rejected: dict[str, str] = {}
        """The reason for each backend that could not be used."""
        self.backend = ""
        self.launcher: SandboxLauncher = self._next_launcher()

    def try_next(self, error: SandboxError) -> None:
        """Reject the current backend because of ``error``. Raises SandboxError if none is left."""
        self.rejected[self.backend] = error.message
        self.launcher.close()
        self.launcher = self._next_launcher()

    def _next_launcher(self) -> SandboxLauncher:
        while self._untried:
            self.backend = self._untried.pop(0)
            try:
                return self._create_launcher(self.backend)
            except SandboxError as error:
                self.rejected[self.backend] = error.message
        reasons = (f"{backend}: {reason}" for backend, reason in self.rejected.items())
        failure = NoSandbox(" ".join(("No sandbox works on this machine.", *reasons)))
        failure.rejected = self.rejected
        raise failure

    def _create_launcher(self, backend: str) -> SandboxLauncher:
        if backend in (LANDLOCK, UNSAFE):
            return LandlockLauncher(
                self._spawner,
                self._settings.scratch,
                allow_unmapped_memory=self._has_cgroup,
                unconfined=backend == UNSAFE,
            )

        if not syscalls.has_pidfds():
            raise SandboxError("The kernel lacks pidfd_open.")
        if backend == BWRAP_ROOT and not (can_mount() and self._spawner.switches_uids):
            raise SandboxError("It needs root with the capability SYS_ADMIN, and other uids.")
        if is_host_root() and not self._spawner.switches_uids:
            # The kernel would not limit the processes of such a sandbox.
            raise SandboxError("Root cannot change to another uid here.")
        if self._spawner.switches_uids and not can_stage_paths():
            raise SandboxError("Root has neither of the capabilities SETFCAP and SYS_ADMIN.")

        launcher = BwrapLauncher(
            find_bwrap(self._settings.bwrap),
            self._spawner,
            allow_unmapped_memory=self._has_cgroup,
            use_fork_server=self._settings.fork_server,
        )
        launcher.features = BwrapFeatures(user_namespace=backend == BWRAP_USERNS)
        return launcher
