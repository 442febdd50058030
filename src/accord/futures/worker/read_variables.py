"""Records which environment variables a remote function call reads.

The caller compares them with its own (``accord.futures.variables``), so not even their names are sent.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

from .callers import find_accessing_frame, is_own_code
from .wire import CallRecord, hash_variable


class _Reads:
    """The variables that some code has read, before this process has assigned them."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.missed: set[str] = set()
        """Those that the user's own code has asked for, and that were not set."""
        self.has_listed = False

    def update(self, other: _Reads) -> None:
        self.names |= other.names
        self.missed |= other.missed
        self.has_listed |= other.has_listed


class ReadVariables:
    """Observes ``os.environ`` and ``os.environb``. ``root`` is the copy of the caller's files."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._assigned: dict[str, int] = {}
        """The hash of each value that code in this process has set."""
        self._reads = _Reads()
        self._startup_reads = _Reads()
        """Those of imports and initializers, which affect all later calls."""

        observer = self

        class ObservedEnviron(type(os.environ)):  # type: ignore[misc]  # its class is private
            def __getitem__(self, key: Any) -> Any:
                try:
                    value = super().__getitem__(key)
                except KeyError:
                    observer._note_read(os.fsdecode(key), is_set=False)
                    raise
                observer._note_read(os.fsdecode(key), is_set=True)
                return value

            def __setitem__(self, key: Any, value: Any) -> None:
                super().__setitem__(key, value)
                observer._assigned[os.fsdecode(key)] = hash_variable(os.fsdecode(value))

            def __iter__(self) -> Iterator[Any]:
                observer._reads.has_listed = True
                return super().__iter__()  # type: ignore[no-any-return]  # as above

        # The objects stay the same, because modules may have imported them by name.
        os.environ.__class__ = os.environb.__class__ = ObservedEnviron

    def _note_read(self, name: str, *, is_set: bool) -> None:
        if name in self._assigned:
            return
        frame, _, _ = find_accessing_frame()
        reads = self._startup_reads if frame.f_code.co_name == "<module>" else self._reads
        reads.names.add(name)
        if not is_set and is_own_code(frame, self._root):
            reads.missed.add(name)

    def keep_for_later_calls(self) -> None:
        """Report the variables that have been read so far for every later call too."""
        self._startup_reads.update(self._reads)

    def collect(self, record: CallRecord) -> None:
        """Move what was read into ``record``, the call's report."""
        reads, self._reads = self._reads, _Reads()
        reads.update(self._startup_reads)
        record["variables"] = {
            "read": sorted(reads.names),
            "missed": sorted(reads.missed),
            "assigned": self._assigned.copy(),
            "has_listed": reads.has_listed,
        }
