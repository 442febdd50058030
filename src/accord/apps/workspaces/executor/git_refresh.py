"""Refreshes the git indexes of a container that has just loaded its checkpoint."""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal

from accord.core.model.errors import Invalid
from accord.ports.clock import Clock
from accord.sandbox.container.container import Container
from accord.sandbox.container.zygote import JobFailed

TIMEOUT_SECONDS = 60.0
"""The time for all indexes of a container together."""
_CLEANUP_SECONDS = 2.0
"""A helper ends itself at the timeout, and then has this long to remove git's lock."""
_POLL_MILLISECONDS = 100


def refresh_git_indexes(
    container: Container,
    search_path: str,
    clock: Clock,
    timeout: float = TIMEOUT_SECONDS,
) -> bool:
    """Return False if the time has run out. An index that fails in any other way is skipped.

    ``search_path`` is the container's PATH. Raises SandboxError if the container
    has ended.
    """
    deadline = clock.monotonic() + timeout
    while (seconds := deadline - clock.monotonic()) > 0:
        with contextlib.suppress(Invalid, JobFailed), contextlib.ExitStack() as stack:
            index, _ = container.request("take_git_index")
            if index is None:
                return True

            owner, git_dir, work_tree = index
            (pid, _), fds = container.request(
                "spawn",
                argv=[
                    "refresh_git_index",
                    json.dumps([git_dir, work_tree, "~", search_path, seconds]),
                ],
                cwd="/",
                env={},
                user=owner,
                is_default_user=False,
                is_helper=True,
                has_terminal=False,
            )
            for fd in fds:
                stack.callback(os.close, fd)

            _wait_for_helper(container, fds[0], clock, deadline + _CLEANUP_SECONDS)
            # The container's git is untrusted, and may have stopped the helper.
            container.request("signal", pid=pid, number=int(signal.SIGKILL))
    return False


def _wait_for_helper(container: Container, status_fd: int, clock: Clock, deadline: float) -> None:
    poll = select.poll()
    poll.register(status_fd, select.POLLIN)
    while not (poll.poll(_POLL_MILLISECONDS) or clock.monotonic() > deadline):
        if not container.has_cgroup:  # the host's watcher leaves an idle container alone
            container.enforce_memory_limit()
