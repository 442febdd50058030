"""The errors that Docker's clients receive."""

from __future__ import annotations

from http import HTTPStatus


class DaemonError(Exception):
    """An error response. Its text is the response's ``message``."""

    status = HTTPStatus.INTERNAL_SERVER_ERROR


class Lost(DaemonError):
    """The container has lost its workspace, or never got one, so it has no result."""


class Moved(DaemonError):
    """A process's sandbox has ended, but its checkpoint holds everything. The next process gets another."""


class Interrupted(Moved):
    """The infrastructure has lost the workspace, but a recovery may bring it back."""


class PullFailed(DaemonError):
    """The server could not look up an image that may well exist."""


class UnsafeArchive(DaemonError):
    """What a container has sent for a copy must not reach the client."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"The container's archive is refused, because {reason}. Discard what has arrived, and copy a "
            "path that has only files, directories, links and FIFOs."
        )


class BadRequest(DaemonError):
    """Docker would reject the request too."""

    status = HTTPStatus.BAD_REQUEST


class Refused(BadRequest):
    """Docker would serve the request, but this server never will."""


class Unsupported(Refused):
    """Accord lacks a feature of Docker."""

    def __init__(self, feature: str, advice: str) -> None:
        super().__init__(f"accord docker does not support {feature}. {advice}")


class Missing(DaemonError):
    """There is no such image, container, exec or file."""

    status = HTTPStatus.NOT_FOUND


class Conflict(DaemonError):
    """The container's state does not allow the request, or its name is taken."""

    status = HTTPStatus.CONFLICT


def describe_own_failure(error: BaseException) -> str:
    """Return the cause of a loss through an exception that ``accord docker`` does not expect.

    >>> describe_own_failure(KeyError("a"))[:52]
    "accord docker failed on this machine: KeyError: 'a'."
    """
    return (
        f"accord docker failed on this machine: {type(error).__name__}: {error}. Check TMPDIR, and "
        "the limits on threads, open files and memory."
    )
