"""The client for users' programs. It knows only HTTP and nothing of the rest of Accord.

    from accord.client import Client

    task = Client().run("print(6 * 7)", language="python")
    print(task.status, task.stdout)

Errors are told apart by class, each a subclass of ``AccordClientError``.
"""

from typing import TYPE_CHECKING, Any

from accord.client.api import DEFAULT_URL, Client
from accord.client.case_folders import cases_in
from accord.client.errors import (
    AccordClientError,
    Conflict,
    Forbidden,
    Invalid,
    NotFound,
    NotYet,
    StorageFull,
    TooLarge,
    Unauthenticated,
    Unavailable,
    Unreachable,
)
from accord.client.model import (
    Batch,
    Case,
    Event,
    Executor,
    Finding,
    Judicator,
    Problem,
    Raised,
    Replica,
    Score,
    Server,
    Task,
)
from accord.client.problems.kattis import read_package
from accord.client.specs import spec
from accord.client.transport import fresh_key

if TYPE_CHECKING:
    from accord.client.async_client import AsyncClient

__all__ = [
    "DEFAULT_URL",
    "AccordClientError",
    "AsyncClient",
    "Batch",
    "Case",
    "Client",
    "Conflict",
    "Event",
    "Executor",
    "Finding",
    "Forbidden",
    "Invalid",
    "Judicator",
    "NotFound",
    "NotYet",
    "Problem",
    "Raised",
    "Replica",
    "Score",
    "Server",
    "StorageFull",
    "Task",
    "TooLarge",
    "Unauthenticated",
    "Unavailable",
    "Unreachable",
    "cases_in",
    "fresh_key",
    "read_package",
    "spec",
]


def __getattr__(name: str) -> Any:
    """Return AsyncClient. It is imported when it is needed, since asyncio loads slowly."""
    if name == "AsyncClient":
        from accord.client.async_client import AsyncClient

        return AsyncClient
    raise AttributeError(f"module {__name__} has no attribute {name}")
