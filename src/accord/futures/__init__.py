"""Runs Python functions on a cluster through the ``concurrent.futures`` interface."""

from accord.futures.executor import Executor, RemoteFuture, TaskFailed

__all__ = ["Executor", "RemoteFuture", "TaskFailed"]
