"""What the test process holds. Compare these sets with ``<=``, not their sizes with ``==``: what an earlier
test left to a thread or to the garbage collector may vanish at any time.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path


def open_descriptors() -> set[tuple[int, Path]]:
    """Return the number and the target of each open file descriptor."""
    descriptors = set()
    for entry in list(Path("/proc/self/fd").iterdir()):
        with suppress(FileNotFoundError):  # closed since, like the one that listed the directory
            descriptors.add((int(entry.name), entry.readlink()))
    return descriptors
