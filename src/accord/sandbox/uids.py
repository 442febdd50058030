"""Host uids for the sandboxes of short-lived commands, such as ``accord run`` without a server."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from accord.core.model.errors import SandboxError
from accord.core.scheduling.executor import MAX_SLOTS


@contextmanager
def reserve_uids(first_uid: int, count: int) -> Iterator[int]:
    """Yield the first of ``count`` consecutive uids that no other command has during the block.

    The kernel counts processes and pipes by uid. An executor has one uid for each task that it can
    run at once, counting up from ``first_uid``. The uids are taken from the top of that range,
    which only the largest machines use. Without root, sandboxes have the caller's uid and nothing
    is reserved. Raises SandboxError if too few are free.
    """
    if os.geteuid() != 0 or first_uid <= 0 or count >= MAX_SLOTS - 1:
        yield first_uid
        return
    # The highest uid is skipped. Sandboxes that unpack and precompile run at a fixed offset
    # (``SETUP_SLOT``) above the first uid, which would then be the uid of another Accord server's
    # unprivileged services.
    for first in range(first_uid + MAX_SLOTS - 1 - count, first_uid - 1, -1):
        with ExitStack() as held:
            if all(try_lock_uid(uid, held) for uid in range(first, first + count)):
                yield first
                return
    raise SandboxError(
        "Too many programs run at the same time without a server. Start one with: accord up"
    )


def try_lock_uid(uid: int, held: ExitStack) -> bool:
    """Try to lock a uid by binding an abstract socket, and return whether that worked.

    An abstract socket needs no directory, and the kernel frees its name when the process dies.
    """
    lock = held.enter_context(socket.socket(socket.AF_UNIX))
    try:
        lock.bind(f"\0accord-uid/{uid}")
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
