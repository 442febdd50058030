"""The tree of errors. The docstring of a class is its default message; its code is stable.

``retry`` says whether the same call may succeed later; ``fields`` are facts for a program.
"""

from __future__ import annotations

from typing import ClassVar


class AccordError(Exception):
    """Accord has an internal error. The logs of the platform have the details."""

    code: ClassVar[str] = "internal"
    retry: ClassVar[bool] = False

    def __init__(self, message: str | None = None, **fields: str | int | float | None) -> None:
        self.message = message or (type(self).__doc__ or "").strip()
        self.fields = fields
        super().__init__(self.message)


class Invalid(AccordError):
    """The request is not valid. Change the field that the error names."""

    code = "invalid"


class NotYet(AccordError):
    """This version of Accord does not do that yet."""

    code = "not_yet"


class NotFound(AccordError):
    """There is nothing with this id. Check the id."""

    code = "not_found"


class AlreadyDone(AccordError):
    """The task is already done, so it cannot be changed. Retry starts it again as a new task."""

    code = "already_done"


class NotDone(AccordError):
    """The task is not done yet. Wait for it, or cancel it first."""

    code = "not_done"


class NoResult(AccordError):
    """The task ended without a result. Retry starts it again as a new task."""

    code = "no_result"


class KeyReused(AccordError):
    """This idempotency key was used for another task. Use a new key for a new task."""

    code = "key_reused"


class TooLarge(AccordError):
    """The request is too large. Send less, or ask the administrator."""

    code = "too_large"


class StorageFull(AccordError):
    """There is no room for this. Delete done tasks that you no longer need: accord purge --done"""

    code = "storage_full"


class Unauthenticated(AccordError):
    """A valid token is needed. Send it as the header "Authorization: Bearer TOKEN"."""

    code = "unauthenticated"


class Forbidden(AccordError):
    """This token does not allow this. Ask an administrator for a token with another role."""

    code = "forbidden"


class NameTaken(AccordError):
    """Another executor with this name is running. Give this executor another name."""

    code = "name_taken"


class NotRegistered(AccordError):
    """The judicator does not know this executor's registration. The executor registers again."""

    code = "not_registered"
    retry = True


class Superseded(AccordError):
    """A newer request of the same executor replaced this one."""

    code = "superseded"


class Unavailable(AccordError):
    """The platform does not answer now. Try again in a moment."""

    code = "unavailable"
    retry = True


class Corrupt(AccordError):
    """Stored or received data cannot be read. The logs of the platform say more."""

    code = "corrupt"


class SandboxError(AccordError):
    """The box could not run the program. ``accord doctor`` shows what is missing on the machine."""

    code = "sandbox"
    retry = True


class JudgeBroke(SandboxError):
    """The program that judges a problem broke on the output. Accord judges it once more."""


class InvalidTransition(AccordError):
    """An event that cannot follow the item's state. This is a fault of Accord itself."""

    code = "invalid_transition"


def all_errors() -> dict[str, type[AccordError]]:
    found: dict[str, type[AccordError]] = {AccordError.code: AccordError}
    waiting = list(AccordError.__subclasses__())
    while waiting:
        cls = waiting.pop()
        if "code" in vars(cls):  # one without stands for its parent's
            found[cls.code] = cls
        waiting.extend(cls.__subclasses__())
    return found
