"""Keeps a task's files in the sandbox between test cases, so that they are copied only once.

The host watches the work directory with inotify. If a program modifies one of these files, the sandbox is
wiped and they are copied again. If it only adds files, those are removed.
"""

from __future__ import annotations

import os

from accord.sandbox.inotify import Inotify

_CHANGE_EVENTS_MASK = 0x002 | 0x004 | 0x008 | 0x040 | 0x080 | 0x100 | 0x200 | 0x400 | 0x800
"""IN_MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE, DELETE_SELF and MOVE_SELF."""
_IN_DONT_FOLLOW = 0x0200_0000
_OPEN_DIR_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_MAX_WATCHED_FILES = 10_000


class ReusedFiles:
    """Watches the files under ``root_fd`` that were restored from ``snapshot_fd``.

    No program may run in the sandbox during construction. Raises OSError if the files cannot be watched.
    """

    def __init__(self, root_fd: int, snapshot_fd: int) -> None:
        self.inodes: set[int] = set()
        self._top_level_names = {os.fsencode(name) for name in os.listdir(root_fd)}
        self._inotify = Inotify()
        try:
            self._root_watch = self._watch_tree(root_fd)
            # While the snapshot is open, its inode number cannot be reused.
            self._snapshot_fd = os.dup(snapshot_fd)
        except BaseException:
            self._inotify.close()
            raise

    def _watch_tree(self, dir_fd: int) -> int:
        path = b"/proc/self/fd/%d" % dir_fd
        watch = self._inotify.add_watch(path, _CHANGE_EVENTS_MASK)
        with os.scandir(dir_fd) as entries:
            for entry in entries:
                self.inodes.add(entry.inode())
                if len(self.inodes) > _MAX_WATCHED_FILES:
                    raise OSError("there are too many files")
                if entry.is_dir(follow_symlinks=False):
                    child_fd = os.open(entry.name, _OPEN_DIR_FLAGS, dir_fd=dir_fd)
                    try:
                        self._watch_tree(child_fd)
                    finally:
                        os.close(child_fd)
                else:  # watch the file itself: its directory misses changes made through a hard link
                    file_path = path + b"/" + os.fsencode(entry.name)
                    self._inotify.add_watch(file_path, _CHANGE_EVENTS_MASK | _IN_DONT_FOLLOW)
        return watch

    def is_from_snapshot(self, snapshot_fd: int) -> bool:
        return os.path.sameopenfile(self._snapshot_fd, snapshot_fd)

    def poll_changes(self) -> bool | None:
        """Consume the pending events. Return True if a reused file changed, False if nothing did, or None
        if there were only new top-level files.

        A subdirectory that had new files counts as changed, because its metadata still reveals how many.
        """
        modified: bool | None = False
        for watch, _, name in self._inotify.read_events():
            # An event without a name is about a watched file itself, or reports a queue overflow.
            if not name or watch != self._root_watch or name in self._top_level_names:
                modified = True
            elif not modified:
                modified = None
        return modified

    def close(self) -> None:
        """Stop watching the files."""
        self._inotify.close()
        os.close(self._snapshot_fd)
