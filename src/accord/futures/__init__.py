"""Runs Python functions on a cluster through the ``concurrent.futures`` interface.

``executor`` is the interface. A call is pickled (``pickling``), looked up (``fingerprint``, ``cache``),
put into a task with others (``grouping``, ``dispatcher``), run (``worker``) and brought back (``outcomes``).
``task_template`` adds the caller's own files (``project``) and packages (``environment``).
"""

from accord.futures.calls import (
    FileNotShared,
    RemoteError,
    RemoteFuture,
    TaskFailed,
    VariableNotShared,
)
from accord.futures.executor import Executor
from accord.futures.project import ProjectTooLarge

__all__ = [
    "Executor",
    "FileNotShared",
    "ProjectTooLarge",
    "RemoteError",
    "RemoteFuture",
    "TaskFailed",
    "VariableNotShared",
]
