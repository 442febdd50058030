"""A joblib backend that runs the parallel jobs of scikit-learn and other libraries on a cluster.

Example::

    import accord.joblib
    from joblib import parallel_config

    with parallel_config("accord"):
        search.fit(X, y)

``parallel_config("accord", url=..., limits=...)`` takes the keywords of ``accord.futures.Executor``.
"""

from __future__ import annotations

import functools
import inspect
import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from joblib.parallel import (
    FallbackToBackend,
    ParallelBackendBase,
    SequentialBackend,
    ThreadingBackend,
    parallel_config,
    register_parallel_backend,
)

from accord.client import Client, new_idempotency_key
from accord.client.capacity import fetch_capacity
from accord.futures import Executor
from accord.futures.project import WORKER_PACKAGE

__all__ = ["AccordBackend"]

_MIN_JOBS = 2
"""The fewest concurrent jobs that the backend reports. Joblib runs the functions locally if a
backend reports only one job.
"""
_WORKER_NAME = new_idempotency_key()
_EXECUTOR_KEYWORDS = inspect.signature(Executor).parameters.keys() - {"max_workers"}
_UNSUPPORTED_KEYWORDS = {"untrusted", "output_dir"}
"""The options for untrusted code, which are rejected: joblib may run calls in this process, so it
cannot protect against them.
"""


def _reject_unsupported(options: dict[str, Any]) -> None:
    if options.keys() & _UNSUPPORTED_KEYWORDS:
        raise TypeError("joblib cannot run untrusted code. Use accord.futures.Executor for it.")


class _LoopExecutor(Executor):
    """Runs one ``Parallel`` loop.

    As with joblib's default backend, the loops of a process share their workers.
    """

    _HAS_ORDERED_CALLS = False  # joblib decides when to submit them

    def __init__(self, nested_backend: tuple[Any, int | None], **options: Any) -> None:
        self._nested_backend = nested_backend
        super().__init__(**options)

    def _choose_worker_name(self) -> str:
        return _WORKER_NAME

    def _list_own_initializers(self) -> list[tuple[Callable[..., object], Sequence[Any]]]:
        backend, n_jobs = self._nested_backend
        return [
            # Inside a sandbox, a nested loop that asks for the "accord" backend uses threads.
            (register_parallel_backend, ("accord", ThreadingBackend)),
            (functools.partial(parallel_config, backend, n_jobs=n_jobs), ()),
        ]

    @property
    def group_size(self) -> int:
        return self._grouper.last_group_size


class AccordBackend(ParallelBackendBase):  # type: ignore[misc]  # joblib has no types
    """Runs each call of ``joblib.Parallel`` as a batch of tasks. Raises TypeError for an unknown option."""

    supports_retrieve_callback = True
    default_n_jobs = -1

    def __init__(self, nesting_level: int | None = None, **options: Any) -> None:
        _reject_unsupported(options)
        if unknown := options.keys() - _EXECUTOR_KEYWORDS:
            raise TypeError(
                f"The accord backend has no option {min(unknown)!r}. See accord.futures.Executor."
            )
        super().__init__(nesting_level=nesting_level)
        self._options = {"name": "joblib", **options}
        self._loop_options: dict[str, Any] = {}
        self._workers: _LoopExecutor | None = None
        self._callbacks: ThreadPoolExecutor | None = None

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the number of concurrent calls. -1 means as many as the cluster can run at once."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        with Client(self._options.get("url"), self._options.get("token")) as client:
            executors = fetch_capacity(client, has_public=bool(self._options.get("public")))
        slots = sum(executor.slots for executor in executors)
        return max(_MIN_JOBS, slots + 1 + (n_jobs or -1))

    def configure(self, n_jobs: int = 1, parallel: Any = None, **options: Any) -> int:
        """Prepare a ``Parallel`` call. With ``n_jobs=1`` it runs locally, as with all backends."""
        _reject_unsupported(options)
        if n_jobs == 1:
            raise FallbackToBackend(SequentialBackend(nesting_level=self.nesting_level))
        self.parallel = parallel
        workers = self.effective_n_jobs(n_jobs)
        # The other options are for joblib's own backends, and are always passed.
        given = {name: value for name, value in options.items() if name in _EXECUTOR_KEYWORDS}
        self._loop_options = {**self._options, **given, "max_workers": workers}
        self._workers = _LoopExecutor(self.get_nested_backend(), **self._loop_options)
        return workers

    def compute_batch_size(self) -> int:
        """Return how many calls a task should have. It only decides how far joblib submits ahead."""
        return self._workers.group_size if self._workers else 1

    def submit(
        self, func: Any, callback: Callable[[Future[Any]], None] | None = None
    ) -> Future[Any]:
        """Schedule a batch of calls and return the future of their results.

        They are submitted one by one, so that the cache of results does not depend on how joblib
        has batched them.
        """
        batch: Future[Any] = Future()
        if (workers := self._workers) is None:  # another thread has just aborted the loop
            batch.set_exception(RuntimeError("The backend has been terminated."))
            return batch
        try:
            _gather(workers.submit_all(func.items), batch)
        except Exception as error:  # noqa: BLE001  # pass the error to the future
            batch.set_exception(error)
        if callback is not None and batch.done():
            # The batch is already done, as happens with cached results. Its callback submits the
            # next batch, so calling it directly would recurse once per batch. Use a thread instead.
            self._callbacks = self._callbacks or ThreadPoolExecutor(1, "accord-joblib")
            self._callbacks.submit(callback, batch)
        elif callback is not None:
            batch.add_done_callback(callback)
        return batch

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        """Return the results of a batch of calls, or raise their exception."""
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:  # noqa: FBT001, FBT002  # joblib's signature
        """Cancel all calls, including running ones."""
        executor, self._workers = self._workers, None
        if executor is None:
            return
        if isinstance(sys.exception(), KeyboardInterrupt):
            executor.interrupt()
        else:
            executor.abort()
        if ensure_ready:
            self._workers = _LoopExecutor(self.get_nested_backend(), **self._loop_options)

    def terminate(self) -> None:
        """Wait for outstanding calls and close the batch."""
        if self._workers is not None:
            self._workers.shutdown()
            self._workers = None
        if self._callbacks is not None:
            self._callbacks.shutdown(wait=False)
            self._callbacks = None


def _gather(calls: Sequence[Future[Any]], batch: Future[Any]) -> None:
    """Complete ``batch`` with the results of the calls, or with the first exception."""
    lock = threading.Lock()
    unfinished = len(calls)
    results: list[Any] = [None] * len(calls)

    def collect(position: int, call: Future[Any]) -> None:
        nonlocal unfinished
        error = RuntimeError("The call was cancelled.") if call.cancelled() else call.exception()
        with lock:
            if unfinished <= 0:
                return
            unfinished = 0 if error is not None else unfinished - 1
            if error is None:
                results[position] = call.result()
            is_last = not unfinished
        if error is not None:
            batch.set_exception(error)
        elif is_last:
            batch.set_result(results)

    for position, call in enumerate(calls):
        call.add_done_callback(functools.partial(collect, position))


# A worker cannot reach the server, so a loop inside a call runs in threads.
register_parallel_backend(
    "accord", ThreadingBackend if WORKER_PACKAGE in sys.modules else AccordBackend
)
