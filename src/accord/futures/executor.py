"""Runs Python functions on a cluster through the ``concurrent.futures`` interface.

    from accord.futures import Executor

    with Executor() as executor:
        print(sum(executor.map(simulate, range(5000))))

By default results are unpickled locally, so trust the functions, all code that they run, and the cluster.
Otherwise pass ``untrusted=True``.
"""

from __future__ import annotations

import functools
import itertools
import os
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from pathlib import Path, PurePosixPath
from types import TracebackType
from typing import Any, Literal

from accord.client import new_idempotency_key
from accord.client.options import EnvValue
from accord.client.waiting import ExplainingClient
from accord.futures.cache import CACHE_LABEL, ResultCache
from accord.futures.calls import FileNotShared, PickledCall, RemoteFuture
from accord.futures.dispatcher import Dispatcher
from accord.futures.fingerprint import fingerprint, hash_parts
from accord.futures.grouping import Grouper
from accord.futures.outcomes import Deliverer, is_reusable, print_notice
from accord.futures.pickling import BlobUploader, wrap_large_bytes
from accord.futures.progress import CallProgressBar
from accord.futures.refresh import ProjectRefresher
from accord.futures.task_template import Content, TemplateBuilder, TemplateOptions
from accord.futures.untrusted import UntrustedDeliverer
from accord.futures.variables import UnsentVariables, find_unsent_variables
from accord.futures.worker import wire

Invocation = tuple[Callable[..., Any], Sequence[Any], Mapping[str, Any]]
"""A function with its positional and keyword arguments."""

_MIN_DEFAULT_WORKERS = 2
"""The lowest default for ``max_workers``, for a cluster that starts its executors on demand."""
_MAP_CALLS_PER_STEP = 100
"""``map`` pickles this many calls before it hands them over, so that they can be grouped."""
_MAX_CACHE_NAME_CHARS = 128


class Executor(futures.Executor):
    """Runs functions on a cluster. Use it as a context manager, or call ``shutdown``.

    The leading arguments are those of ``ProcessPoolExecutor``. Without ``max_workers``, as many calls run
    at once as the cluster has slots. Workers are always new interpreters, whatever ``mp_context`` says.

    Args:
        url: the server's address. It defaults to ``ACCORD_URL``, and ``token`` to ``ACCORD_TOKEN``.
        name: the name of the batch that holds the calls.
        cache: a name under which finished and running calls are found again by a later run.
        cache_ignores_edits: use cached results even if code, project files or packages have changed.
        project: the directory to send with the calls, or False for none. By default it is found from the
            script and ``sys.path``.
        files: more files for the functions' working directory, by relative path.
        environment: the name of an environment, or None if the executors have the packages. By default
            functions get the caller's packages, and its Python version if no executor has that.
        progress: show a progress bar in a terminal or notebook.
        env: the environment variables of the calls. No others are sent.
        limits: the resource limits of each call. They default to the server's caps, and to a slot's
            share of memory and at most 2 GiB of disk space.
        untrusted: protect this machine, and calls from each other, if they run untrusted code. Each call gets
            a process of its own, results must be plain values, and every exception is a ``RemoteError``.
        output_dir: with ``untrusted``, the files of each call go into its subdirectory ``future.task``.
        public: let volunteers run the functions. Two who collude can return a pickle that runs code on
            this machine, so this needs ``untrusted=True`` or ``allow_volunteer_pickles=True``.

    The other keywords are the task fields of the same names.

    Raises AccordClientError if the server does not respond, RuntimeError if ``environment`` has another
    Python version, and ValueError or TypeError for a wrong argument.
    """

    _HAS_ORDERED_CALLS = True
    """Whether the caller can rely on a call to see the files of those that ended before its submission."""

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: object = None,
        initializer: Callable[..., object] | None = None,
        initargs: Sequence[Any] = (),
        *,
        max_tasks_per_child: int | None = None,
        url: str | None = None,
        token: str | None = None,
        name: str = "functions",
        cache: str | None = None,
        cache_ignores_edits: bool = False,
        project: str | os.PathLike[str] | bool = True,
        files: Mapping[str, Content] | None = None,
        environment: str | Literal[True] | None = True,
        progress: bool = False,
        limits: Mapping[str, float] | None = None,
        env: Mapping[str, EnvValue] | None = None,
        requires: Mapping[str, Any] | None = None,
        network: bool = False,
        priority: int = 0,
        labels: Mapping[str, str] | None = None,
        deadline: float | None = None,
        retry: Mapping[str, Any] | None = None,
        redundancy: Mapping[str, Any] | None = None,
        untrusted: bool = False,
        output_dir: str | os.PathLike[str] | None = None,
        public: bool = False,
        allow_volunteer_pickles: bool = False,
    ) -> None:
        _check_pool_arguments(max_workers, mp_context, initializer, max_tasks_per_child)
        _check_cache_name(cache, ignores_edits=cache_ignores_edits)
        _check_comparator(redundancy or {})
        if untrusted and cache is not None:
            raise ValueError(
                "An untrusted call could forge the cached results of others. Remove cache."
            )
        if output_dir is not None and not untrusted:
            raise ValueError("output_dir needs untrusted=True. Other calls write into the project.")
        if public and not (untrusted or allow_volunteer_pickles):
            raise ValueError(
                "With public=True, results come from volunteers and are unpickled here, so two volunteers "
                "who collude can run code on this machine. Pass untrusted=True, or accept that risk with "
                "allow_volunteer_pickles=True."
            )

        fields = {
            "limits": limits,
            "env": env,
            "requires": requires,
            "network": network,
            "priority": priority,
            "labels": labels,
            "deadline": deadline,
            "retry": retry,
            "redundancy": redundancy,
            "public": public,
        }
        options = TemplateOptions(
            initializers=[
                *self._list_own_initializers(),
                *([(initializer, tuple(initargs))] if initializer else []),
            ],
            max_calls_per_worker=max_tasks_per_child,
            worker_name=self._choose_worker_name(),
            project=_resolve_project(project),
            files=_check_file_names(files or {}),
            environment=environment,
            has_cache=cache is not None,
            is_untrusted=untrusted,
            token=token,
            fields={field: value for field, value in fields.items() if value},
        )

        self._client = ExplainingClient(url, token, report=print_notice)
        self._blobs = BlobUploader(self._client)
        try:
            self._templates = TemplateBuilder(self._client, self._blobs, options)
            self._cache = (
                ResultCache(self._client, cache, ignores_edits=cache_ignores_edits)
                if cache
                else None
            )
        except BaseException:
            self._client.close()
            raise

        self._max_workers = max_workers or max(self._templates.slots, _MIN_DEFAULT_WORKERS)
        """Dask and others read the number of workers under this name, which the standard executors use."""
        self._progress_bar = CallProgressBar(name) if progress else None
        directory = None if output_dir is None else Path(output_dir).resolve()
        self._refresher = ProjectRefresher(
            self._templates,
            is_enabled=not untrusted,
            output_dir=directory,
            has_ordered_calls=self._HAS_ORDERED_CALLS,
        )
        self._env = env or {}
        self._grouper = Grouper(
            self._max_workers, is_capped=max_workers is not None, may_group=not untrusted
        )
        self._is_untrusted = untrusted

        self._dispatcher = Dispatcher(
            self._client,
            self._blobs,
            self._grouper,
            self._refresher,
            UntrustedDeliverer(directory) if untrusted else Deliverer(),
            self._max_workers,
            {"name": name, "labels": {**(labels or {}), **({CACHE_LABEL: cache} if cache else {})}},
        )
        _live_dispatchers.add(self._dispatcher)
        weakref.finalize(self, self._dispatcher.shut_down)

    def _choose_worker_name(self) -> str:
        """Return a new name for this executor's worker processes. Only tasks with the same name reuse a
        process.

        As in a new process pool, calls must not see state that another executor's calls have left.
        """
        return new_idempotency_key()

    def _list_own_initializers(self) -> list[tuple[Callable[..., object], Sequence[Any]]]:
        """Return what a subclass runs in each worker before the caller's initializer."""
        return []

    @property
    def _broken(self) -> bool:
        return isinstance(self._dispatcher.error, futures.BrokenExecutor)

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> RemoteFuture[T]:
        """Schedule ``fn(*args, **kwargs)`` and return its future.

        Raises pickling errors and ProjectTooLarge at once.
        """
        return self.submit_all([(fn, args, kwargs)])[0]

    def submit_all(
        self, invocations: Iterable[Invocation], chunksize: int = 1
    ) -> list[RemoteFuture[Any]]:
        """Schedule several calls, and return their futures.

        At least ``chunksize`` of them are sent together.
        """
        self._dispatcher.check_open()
        chunksize = 1 if self._is_untrusted else chunksize
        variables = find_unsent_variables(self._env)
        calls = [self._prepare(*invocation, chunksize, variables) for invocation in invocations]
        self._dispatcher.add([call for call in calls if not self._take_from_cache(call)])
        if self._progress_bar:
            for call in calls:
                self._progress_bar.add(call.future)
        return [call.future for call in calls]

    def _prepare(
        self,
        function: Callable[..., Any],
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        chunksize: int,
        variables: UnsentVariables,
    ) -> PickledCall:
        future: RemoteFuture[Any] = RemoteFuture()
        now_ns = time.time_ns()  # noqa: TID251  # it is compared with the times of files
        with self._templates.lock:
            pickler = self._templates.create_pickler(future)
            payload = pickler.dump(function)
            arguments = pickler.dump_arguments(args, kwargs)
            template = self._templates.build(pickler.needs.modules)
            template = self._refresher.choose_template(template, future, now_ns)
            for directory in pickler.needs.joblib_caches:
                if problem := template.project.explain_unsent_cache(directory):
                    raise FileNotShared(problem)

            name = _name_function(function)
            shown = [
                *map(wire.summarize, args),
                *(f"{k}={wire.summarize(v)}" for k, v in kwargs.items()),
            ]
            summary = wire.CallSummary(call=wire.shorten(f"{name}({', '.join(shown)})"))
            if self._cache:
                values = function, [*map(wrap_large_bytes, args)], sorted(kwargs.items())
                data, code = fingerprint(values, self._blobs)
                has_packages = self._templates.needs_packages(pickler.needs.modules)
                packages = self._templates.environment_name if has_packages else ""
                summary["key"] = self._cache.number(hash_parts(data, template.setup.data))
                summary["code"] = hash_parts(code, template.setup.code, packages)
        return PickledCall(
            future,
            name,
            summary,
            template,
            payload,
            arguments,
            pickler.needs,
            variables,
            chunksize,
            now_ns,
        )

    def _take_from_cache(self, call: PickledCall) -> bool:
        """Complete a call from an earlier run, or attach it to one. Return False if it must run."""
        with self._templates.lock:
            if self._cache is None or (earlier := self._cache.find(call)) is None:
                return False
            if not earlier.task.is_done:
                self._dispatcher.attach(call, earlier)
                return True
            call.has_old_code = False
            if (record := self._cache.fetch(earlier, call)) is None:
                return False
            if newer := self._refresher.find_outdated({call: record}):
                call.template = newer[call]
                return False
        if not is_reusable(call, record):
            return False
        self._dispatcher.deliverer.deliver({call: record}, earlier.task.id, is_cached=True)
        return True

    def map[T](
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Return the results of ``fn`` for each set of arguments, in order.

        Short calls are grouped anyway; ``chunksize`` is the least number that are sent together. With
        ``buffersize``, only that many chunks are submitted ahead of the results that have been taken.
        Raises TimeoutError ``timeout`` seconds after this call.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        deadline = None if timeout is None else time.monotonic() + timeout  # noqa: TID251  # as the base class
        invocations: Iterator[Invocation] = (
            (fn, args, {}) for args in zip(*iterables, strict=False)
        )
        pending: deque[RemoteFuture[T]] = deque()

        def submit_next(count: int) -> bool:
            step = list(itertools.islice(invocations, count))
            if step:
                pending.extend(self.submit_all(step, chunksize))
            return bool(step)

        if buffersize is not None:
            submit_next(buffersize * chunksize)
            return _yield_results(pending, deadline, chunksize, lambda: submit_next(chunksize))
        while submit_next(chunksize * max(1, _MAP_CALLS_PER_STEP // chunksize)):
            continue
        return _yield_results(pending, deadline, chunksize, None)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002  # the signature of the base
        """Stop accepting calls. ``wait`` blocks until all are done, and Ctrl-C then cancels them."""
        self._dispatcher.shut_down(cancel_futures=cancel_futures)
        if wait:
            try:
                _join_or_interrupt(self._dispatcher)
            finally:
                self._close()

    def abort(self) -> None:
        """Cancel all calls, including running ones, and shut down. Blocks until their processes are gone."""
        self._dispatcher.abort()
        self._dispatcher.join()
        self._close()

    def interrupt(self) -> None:
        """Do what Ctrl-C does: cancel all calls at once, and print the ID of their batch."""
        _interrupt(self._dispatcher)
        self._close()

    def __exit__(
        self,
        type_: type[BaseException] | None,
        error: BaseException | None,
        _: TracebackType | None,
    ) -> Literal[False]:
        if isinstance(error, KeyboardInterrupt):
            self.interrupt()
        else:
            self.shutdown()
        return False

    def _close(self) -> None:
        self._client.close()
        if self._progress_bar:
            self._progress_bar.stop()


def _yield_results[T](
    pending: deque[RemoteFuture[T]],
    deadline: float | None,
    chunksize: int,
    submit_chunk: Callable[[], object] | None,
) -> Iterator[T]:
    """Yield results in order, holding none that it has yielded. Cancels the rest if it is left early."""
    try:
        for count in itertools.count():
            if pending and submit_chunk and count % chunksize == 0:
                submit_chunk()
            if not pending:
                return
            pending[0].exception(None if deadline is None else deadline - time.monotonic())  # noqa: TID251  # as the base class
            yield pending.popleft().take_result()
    finally:
        for future in pending:
            future.cancel()


def _name_function(function: Any) -> str:
    while isinstance(function, functools.partial):
        function = function.func
    name = getattr(function, "__qualname__", None) or type(function).__qualname__
    return str(name).rpartition("<locals>.")[2]


def _check_pool_arguments(
    max_workers: object, mp_context: object, initializer: object, max_tasks_per_child: object
) -> None:
    for name, count in {
        "max_workers": max_workers,
        "max_tasks_per_child": max_tasks_per_child,
    }.items():
        if count is not None and not hasattr(count, "__index__"):
            hint = " Pass the server as url=." if isinstance(count, str) else ""
            raise TypeError(f"{name} must be an integer, not {type(count).__name__}.{hint}")
        if count is not None and count <= 0:  # type: ignore[operator]  # it is an integer
            raise ValueError(f"{name} must be greater than 0")
    if mp_context is not None and not hasattr(mp_context, "get_start_method"):
        raise TypeError("mp_context must be a multiprocessing context, or None")
    if initializer is not None and not callable(initializer):
        raise TypeError("initializer must be a callable")


def _check_comparator(redundancy: Mapping[str, Any]) -> None:
    """Reject the comparators that look only at what calls print, so that wrong results would agree."""
    comparator = redundancy.get("comparator") or "default"
    name = comparator.get("type") if isinstance(comparator, Mapping) else comparator
    if name not in ("default", "program"):
        raise ValueError(
            f"The comparator {name} does not compare the results of calls. Remove it. To tolerate "
            "small differences, round the result in the function."
        )


def _check_cache_name(name: object, *, ignores_edits: bool) -> None:
    if name is None and ignores_edits:
        raise ValueError("cache_ignores_edits needs a cache. Pass cache='NAME' too.")
    if name is not None and not (
        isinstance(name, str) and name.isprintable() and 0 < len(name) <= _MAX_CACHE_NAME_CHARS
    ):
        raise ValueError(
            f"cache must be a name of 1 to {_MAX_CACHE_NAME_CHARS} printable characters."
        )


def _resolve_project(project: str | os.PathLike[str] | bool) -> Path | bool:  # noqa: FBT001
    if isinstance(project, bool):
        return project
    if not Path(project).is_dir():
        raise ValueError(f"project must be a directory, but {os.fspath(project)!r} is none.")
    return Path(project).resolve()


def _check_file_names(files: Mapping[str, Content]) -> Mapping[str, Content]:
    for name in files:
        if PurePosixPath(name).is_absolute() or ".." in PurePosixPath(name).parts:
            raise ValueError(
                f"The paths in files must be inside the working directory, unlike {name!r}."
            )
    return files


def _join_or_interrupt(dispatcher: Dispatcher) -> None:
    try:
        dispatcher.join()
    except KeyboardInterrupt:
        _interrupt(dispatcher)
        raise


def _interrupt(dispatcher: Dispatcher) -> None:
    # Print the batch's id first, in case the server does not respond.
    if dispatcher.has_calls and dispatcher.batch_ids:
        print_notice(f"Interrupted. Cancelling batch {' and '.join(dispatcher.batch_ids)}.")
    dispatcher.abort()


_live_dispatchers: weakref.WeakSet[Dispatcher] = weakref.WeakSet()


def _shutdown_at_exit() -> None:
    """Wait for outstanding calls at interpreter exit, as the standard executors do, unless after Ctrl-C."""
    # An interactive session's last exception may be long past.
    is_interrupted = isinstance(
        getattr(sys, "last_value", None), KeyboardInterrupt
    ) and not hasattr(sys, "ps1")
    for dispatcher in list(_live_dispatchers):
        dispatcher.shut_down()
        if is_interrupted:
            _interrupt(dispatcher)
        else:
            _join_or_interrupt(dispatcher)


# This hook runs before ThreadPoolExecutor's own shutdown hook; an ``atexit`` hook would run after it.
threading._register_atexit(_shutdown_at_exit)  # type: ignore[attr-defined]
# A forked child has none of the threads, and must leave the batches alone.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_live_dispatchers.clear)
