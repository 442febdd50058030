"""Accord runs untrusted code in sandboxes, and tells a program's failure from a machine's.

Example::

    from accord import Client

    print(Client().run("print(6 * 7)", language="python").stdout)

The names here are the most common ones of ``accord.client``.
"""

__version__ = "0.7.0"

__all__ = [
    "AccordClientError",
    "AsyncClient",
    "Batch",
    "Case",
    "Client",
    "Conflict",
    "Forbidden",
    "Invalid",
    "NotFound",
    "NotSupported",
    "StorageFull",
    "Task",
    "TooLarge",
    "Unauthenticated",
    "Unavailable",
    "Unreachable",
    "Unschedulable",
    "load_cases",
    "spec",
]

# Every command runs this module, so it imports nothing before a name is used, not even ``typing``.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from accord.client import (
        AccordClientError,
        AsyncClient,
        Batch,
        Case,
        Client,
        Conflict,
        Forbidden,
        Invalid,
        NotFound,
        NotSupported,
        StorageFull,
        Task,
        TooLarge,
        Unauthenticated,
        Unavailable,
        Unreachable,
        Unschedulable,
        load_cases,
        spec,
    )
else:  # hidden from type checkers, which would otherwise accept any name

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        import accord.client

        return getattr(accord.client, name)

    def __dir__() -> list[str]:
        return [*globals(), *__all__]
