"""Shows a task's large inputs to its sandbox without copying them.

Each slot has one directory, which its sandboxes mount read-only. It holds hard links to the cached inputs of
the current run, and no others. So tasks with different files still reuse one sandbox, and evicting an input
from the cache cannot take it from a run.
"""

from __future__ import annotations

import threading
from collections.abc import Collection

from accord.core.model.result import Content
from accord.executor.cache.precompiled import mount_for
from accord.executor.run.context import RunContext

READ_ONLY_ENV = {"HDF5_USE_FILE_LOCKING": "FALSE"}
"""Any reader can take a ``flock`` on a shared file, and HDF5 would then refuse to open it for the others."""
_MOUNT_POINT = "/files"


class ReadOnlyFiles:
    """The directory of one slot. Its methods raise the errors of ``InputFetcher.link``."""

    def __init__(self, context: RunContext, slot: int) -> None:
        self._inputs = context.inputs
        self._directory = context.inputs.make_link_directory(slot)
        self._present: set[str] = set()
        self.mount = mount_for(context.sandbox_provider, self._directory, _MOUNT_POINT)

    def replace(self, contents: Collection[Content], stop: threading.Event) -> None:
        """Make these the directory's only files. No program may be running in the slot."""
        wanted = {content.digest for content in contents}
        for path in self._directory.iterdir():
            if path.name not in wanted:
                path.unlink()
        self._present &= wanted

        for content in contents:
            self.add(content, stop)

    def add(self, content: Content, stop: threading.Event) -> str:
        """Add a file unless it is there, and return its path in the sandbox."""
        if content.digest not in self._present:
            self._inputs.link(content, self._directory / content.digest, stop)
            self._present.add(content.digest)
        return f"{self.mount.target or self.mount.source}/{content.digest}"
