"""The Python SDK. It uses only the HTTP API and imports nothing else from Accord.

Example::

    from accord.client import Client

    task = Client().run("print(6 * 7)", language="python")
    print(task.status, task.stdout)

All API and connection errors are subclasses of ``AccordClientError``.
"""

from typing import TYPE_CHECKING

from accord.client.api import Client
from accord.client.errors import (
    AccordClientError,
    Conflict,
    Forbidden,
    Invalid,
    NotFound,
    NotSupported,
    StorageFull,
    TooLarge,
    Unauthenticated,
    Unavailable,
    Unreachable,
    Unschedulable,
)
from accord.client.files.case_directories import load_cases
from accord.client.http.transport import new_idempotency_key
from accord.client.local_server import DEFAULT_URL
from accord.client.model import (
    Assignment,
    Batch,
    BatchStatus,
    Case,
    Event,
    ExceptionInfo,
    Executor,
    Feedback,
    Judicator,
    Problem,
    Replica,
    Score,
    StoreMember,
    Task,
    TaskStatus,
    Verdict,
)
from accord.client.options import Limits, Redundancy, Requirements, TaskOptions
from accord.client.responses import BatchResult
from accord.client.specs import spec

if TYPE_CHECKING:
    from accord.client.async_client import AsyncClient

__all__ = [
    "DEFAULT_URL",
    "AccordClientError",
    "Assignment",
    "AsyncClient",
    "Batch",
    "BatchResult",
    "BatchStatus",
    "Case",
    "Client",
    "Conflict",
    "Event",
    "ExceptionInfo",
    "Executor",
    "Feedback",
    "Forbidden",
    "Invalid",
    "Judicator",
    "Limits",
    "NotFound",
    "NotSupported",
    "Problem",
    "Redundancy",
    "Replica",
    "Requirements",
    "Score",
    "StorageFull",
    "StoreMember",
    "Task",
    "TaskOptions",
    "TaskStatus",
    "TooLarge",
    "Unauthenticated",
    "Unavailable",
    "Unreachable",
    "Unschedulable",
    "Verdict",
    "load_cases",
    "new_idempotency_key",
    "spec",
]

if not TYPE_CHECKING:  # a type checker would accept any misspelled name

    def __getattr__(name: str) -> object:
        """Import ``AsyncClient`` lazily, because importing asyncio is slow."""
        if name == "AsyncClient":
            from accord.client.async_client import AsyncClient

            return AsyncClient
        raise AttributeError(f"module {__name__} has no attribute {name}")
