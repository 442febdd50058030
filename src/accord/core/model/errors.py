"""The error hierarchy. A class's docstring is its default message, and its ``code`` is stable.

The docstring's first sentence is the title of every response with that code, so it must fit all uses.
``retryable`` says whether the same call may succeed later. ``fields`` holds machine-readable details.
"""

from __future__ import annotations

from typing import ClassVar


class AccordError(Exception):
    """Accord has an internal error. The server logs have the details."""

    code: ClassVar[str] = "internal"
    retryable: ClassVar[bool] = False

    def __init__(self, message: str | None = None, **fields: str | int | float | None) -> None:
        self.message = message or (type(self).__doc__ or "").strip()
        self.fields = fields
        super().__init__(self.message)


class Invalid(AccordError):
    """The request is not valid. Change the field that the error names."""

    code = "invalid"


class NotSupported(AccordError):
    """Accord does not support this."""

    code = "not_supported"


class NotFound(AccordError):
    """Nothing was found. Check the name or id."""

    code = "not_found"


class AlreadyDone(AccordError):
    """This is already done or closed. Submit something new instead."""

    code = "already_done"


class NotDone(AccordError):
    """This is not possible yet. Wait for the task or batch to end, or resume the workspace."""

    code = "not_done"


class NoResult(AccordError):
    """The task ended without an accepted result. Retry starts it again as a new task."""

    code = "no_result"


class Unschedulable(AccordError):
    """No known executor or pool can run the task. It stays queued, so start an executor that can."""

    code = "unschedulable"


class KeyReused(AccordError):
    """This idempotency key was used for another request. Use a new key for a new task or batch."""

    code = "key_reused"


class TooLarge(AccordError):
    """A size limit is exceeded. Send or request less, or ask the administrator."""

    code = "too_large"


class StorageFull(AccordError):
    """There is not enough storage. To see what holds the space: accord user storage"""

    code = "storage_full"


class Unauthenticated(AccordError):
    """A valid token is needed. Send it as the header "Authorization: Bearer TOKEN"."""

    code = "unauthenticated"


class Forbidden(AccordError):
    """This is not allowed. Ask the owner, a teacher or an administrator."""

    code = "forbidden"


class NameTaken(AccordError):
    """This name is taken. Choose another name."""

    code = "name_taken"


class NotRegistered(AccordError):
    """The judicator does not know this executor's registration. The executor registers again."""

    code = "not_registered"
    retryable = True


class Superseded(AccordError):
    """A newer request of the same executor replaced this one."""

    code = "superseded"


class Unavailable(AccordError):
    """The server is temporarily unavailable. Try again in a moment."""

    code = "unavailable"
    retryable = True


class NoResponse(Unavailable):
    """The server is temporarily unavailable. Try again in a moment."""

    # Raised by the caller's own RPC client. A judicator that passes it on has responded, so there it
    # arrives as Unavailable. The field ``tried`` has each address with its failure.


class NotLeader(Unavailable):
    """No judicator leads at the moment, so tasks cannot be added or changed. Try again in a few seconds."""


class Fenced(Unavailable):
    """Another judicator has become the leader, so nothing was stored. Try again."""


class Conflict(Unavailable):
    """The store has changed in a way that the leader did not expect, so nothing was stored. Try again."""


class DiskFull(StorageFull, Unavailable):
    """The disk of the server is full. Free up disk space, or delete stored data. See: accord user storage"""


class PullFailed(AccordError):
    """An image could not be pulled from its registry. The message says why."""

    code = "pull_failed"


class Corrupt(AccordError):
    """Stored or received data cannot be read. The server logs have the details."""

    code = "corrupt"


class DamagedInput(Corrupt):
    """An input file of the task is damaged or missing on the server. Upload it again, then retry the task."""


class SandboxError(AccordError):
    """The sandbox could not run the program. ``accord doctor`` shows what is missing on the machine."""

    code = "sandbox"
    retryable = True


class CheckerFailed(SandboxError):
    """The problem's checker failed on this output. Accord grades it once more."""


class OwnLimitExceeded(SandboxError):
    """A container cannot go on, because its own programs have exceeded a limit."""


class Starved(SandboxError):
    """Other programs left the run too little CPU time for a verdict. Accord runs it again."""


class MemoryShortage(SandboxError):
    """The executor lacked the memory for this run beside its other runs. Accord runs it again, alone."""


class Interrupted(SandboxError):
    """A signal, a pause or a clock change may have made the run fail. Accord runs it again."""


class ToolchainBroken(SandboxError):
    """The executor's compiler or interpreter does not work, or is being changed. Accord tries again."""


class NoSpace(SandboxError):
    """The executor's disk has no room for the task's environment. Accord tries another executor."""


class InvalidTransition(AccordError):
    """This event is not allowed in the current state. This is a bug in Accord."""

    code = "invalid_transition"


def errors_by_code() -> dict[str, type[AccordError]]:
    by_code: dict[str, type[AccordError]] = {AccordError.code: AccordError}
    unvisited = list(AccordError.__subclasses__())
    while unvisited:
        cls = unvisited.pop()
        if "code" in vars(cls):  # a class without its own code is reported as its parent
            by_code[cls.code] = cls
        unvisited.extend(cls.__subclasses__())
    return by_code


def describe_unreadable(error: NotFound | Corrupt) -> str:
    """Return why a stored file cannot be read: ``damaged``, or ``missing`` if it has expired or is lost."""
    return "damaged" if isinstance(error, Corrupt) else "missing"
