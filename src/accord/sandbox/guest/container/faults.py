"""Says whose fault the failure of a zygote's job, or of a request to the agent, is.

A job that can prove that its input is at fault raises ``Refusal``, and responds with ``refuse reason``. Any
other error is the machine's, and its response is ``fail reason errno``.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat

from accord.sandbox.guest.safe_paths import BadPath
from accord.sandbox.guest.unzip import BadArchive

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

MACHINE_ERRNOS = (errno.EIO, errno.ENOMEM, errno.EMFILE, errno.ENFILE)
"""The errors of a failing disk or an exhausted machine, for where only a number can be reported."""
_MAX_REASON_BYTES = 1000
_INPUT_ERRNOS = (
    errno.EACCES,
    errno.EBUSY,
    errno.EEXIST,
    errno.EINVAL,
    errno.EISDIR,
    errno.ELOOP,
    errno.EMLINK,
    errno.ENAMETOOLONG,
    errno.ENOENT,
    errno.ENOTDIR,
    errno.ENOTEMPTY,
    errno.EPERM,
    errno.EROFS,
    errno.ETXTBSY,
    errno.EWOULDBLOCK,
)
"""The errors that follow from a path and from what the container has there, also on a healthy machine."""


class Refusal(Exception):
    """The request, or the container's own files, are at fault. The message is for the user."""


def encode_failure(error: Exception) -> tuple[bytes, ...]:
    """Return the fields of the response to a job that has raised this error."""
    reason = (str(error) or repr(error)).encode("utf-8", "replace")[:_MAX_REASON_BYTES]
    if isinstance(error, Refusal):
        return b"refuse", reason

    if isinstance(error, MemoryError):
        return b"fail", reason, b"%d" % errno.ENOMEM
    return b"fail", reason, b"%d" % (getattr(error, "errno", None) or 0)


@contextlib.contextmanager
def refuse_bad_input() -> Iterator[None]:
    """Turn the errors that a request's paths and arguments cause into a Refusal."""
    try:
        yield
    except (BadPath, BadArchive, ValueError) as error:
        raise Refusal(str(error)) from error
    except OSError as error:
        if error.errno not in _INPUT_ERRNOS:
            raise
        raise Refusal(str(error)) from error


def find_mode(path: str, *, follows_links: bool = True) -> int:
    """Return a path's ``st_mode``, or 0 if it leads to nothing.

    Unlike the predicates of ``os.path``, this raises OSError for a fault of the machine.
    """
    with contextlib.suppress(Refusal), refuse_bad_input():
        return os.stat(path, follow_symlinks=follows_links).st_mode
    return 0


def is_directory(path: str, *, follows_links: bool = True) -> bool:
    """Like ``os.path.isdir``, but raises OSError for a fault of the machine."""
    return stat.S_ISDIR(find_mode(path, follows_links=follows_links))


def make_directories(path: str) -> None:
    """Create a directory and its parents, unless it exists. Raises OSError.

    After a failed ``stat``, ``os.makedirs`` alone would report that the name is taken.
    """
    if not is_directory(path):
        os.makedirs(path, exist_ok=True)
