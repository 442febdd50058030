"""Python functions on many machines, by the interface of ``concurrent.futures``."""

from accord.futures.executor import Executor, RemoteFuture, TaskFailed

__all__ = ["Executor", "RemoteFuture", "TaskFailed"]
