"""A joblib backend that runs the parallel jobs of scikit-learn and other libraries on a cluster.

    import accord.joblib
    from joblib import parallel_config

    with parallel_config("accord"):
        search.fit(X, y)

``parallel_config("accord", url=..., limits=...)`` takes the arguments of ``accord.futures.Executor``.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from joblib.parallel import (
    AutoBatchingMixin,
    FallbackToBackend,
    ParallelBackendBase,
    SequentialBackend,
    register_parallel_backend,
)

from accord.client import Client
from accord.futures import Executor

__all__ = ["AccordBackend"]

_MIN_JOBS = 2
"""Joblib runs the functions locally if a backend reports only one job."""


class AccordBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]  # joblib has no types
    """Runs each call of ``joblib.Parallel`` as a batch of tasks."""

    supports_retrieve_callback = True
    default_n_jobs = -1
    MIN_IDEAL_BATCH_DURATION = 2.0
    """In seconds. High, because each task starts Python and imports its packages again."""
    MAX_IDEAL_BATCH_DURATION = 20.0

    def __init__(self, nesting_level: int | None = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level)
        self._options = {"name": "joblib", **options}
        self._executor: Executor | None = None

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the number of concurrent calls. -1 means all slots of the cluster."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        with Client(self._options.get("url"), self._options.get("token")) as client:
            slots = sum(
                executor.slots
                for executor in client.executors()
                if executor.state == "online"
                and (self._options.get("public") or not executor.raw.get("public"))
            )
        return max(_MIN_JOBS, slots + 1 + (n_jobs or -1))

    def configure(self, n_jobs: int = 1, parallel: Any = None, **_: Any) -> int:
        """Prepare a ``Parallel`` call. With ``n_jobs=1`` it runs locally, as with all backends."""
        if n_jobs == 1:
            raise FallbackToBackend(SequentialBackend(nesting_level=self.nesting_level))
        self.parallel = parallel
        self._executor = Executor(**self._options)
        return self.effective_n_jobs(n_jobs)

    def submit(
        self, func: Callable[[], Any], callback: Callable[[Future[Any]], None] | None = None
    ) -> Future[Any]:
        """Schedule a batch of calls and return its future."""
        if self._executor is None:
            raise RuntimeError("The backend has been terminated. Create a new Parallel.")
        future = self._executor.submit(operator.call, func)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        """Return the results of a batch of calls, or raise their exception."""
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:  # noqa: FBT001, FBT002  # joblib's signature
        """Cancel all calls, including running ones."""
        if self._executor is not None:
            self._executor.abort()
            self._executor = Executor(**self._options) if ensure_ready else None

    def terminate(self) -> None:
        """Wait for outstanding calls and close the batch."""
        if self._executor is not None:
            self._executor.shutdown()
            self._executor = None
        self.reset_batch_stats()


register_parallel_backend("accord", AccordBackend)
