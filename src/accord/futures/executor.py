"""Runs Python functions on a cluster through the ``concurrent.futures`` interface.

    from accord.futures import Executor

    with Executor() as executor:
        print(sum(executor.map(simulate, range(5000), chunksize=10)))

Functions, arguments and results are serialized with cloudpickle, so closures, lambdas and notebook
functions work. Each call, or each chunk of ``map``, becomes a task in one batch. Results are unpickled
locally, so use only clusters whose executors you trust.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import io
import itertools
import pickle
import sys
import tempfile
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar, cast

import cloudpickle

from accord.client import Client, Conflict, Invalid, Unavailable, Unreachable, spec
from accord.client.batch_watcher import BatchWatcher
from accord.client.environments import (
    LOCAL_PYTHON_VERSION,
    create_environment,
    detect_target,
    pin_installed_packages,
)
from accord.client.model import UNFINISHED_STATUSES
from accord.client.specs import UploadRef
from accord.futures.pickling import pickle_value

__all__ = ["Executor", "RemoteFuture", "TaskFailed"]

T = TypeVar("T")
Content = str | bytes | UploadRef

_RUNTIME_DIR = ".accord"
"""Holds the worker script and the pickles, inside the task's working directory."""
_RESULT_PATH = f"{_RUNTIME_DIR}/result"
_MAX_INLINE_SHARED_BYTES = 4 * 1024
"""Larger content that many calls share is uploaded once."""
_MAX_INLINE_ARGUMENT_BYTES = 256 * 1024
"""Larger arguments are uploaded separately."""
_MAX_TASKS_PER_REQUEST = 1000
_MAX_POLL_INTERVAL_SECONDS = 0.5
"""How long to wait for the oldest call before checking the others."""


class TaskFailed(RuntimeError):
    """The call ended without a result: its process was killed, or reached a limit of its task."""


class RemoteTraceback(Exception):
    """The remote traceback of an exception, attached as its ``__cause__``."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def __str__(self) -> str:
        return f'\n"""\n{self.text}"""'


class RemoteFuture(futures.Future[T]):
    """The future of a remote call. ``task`` is the ID of its task, which holds any printed output."""

    task: str = ""
    _started: bool | None = None

    def mark_running(self) -> bool:
        """Mark the future as running, which prevents cancellation. Return False if it was cancelled."""
        if self._started is None:
            self._started = self.set_running_or_notify_cancel()
        return self._started


class _MappedFunction:
    """A function, pickled once, that each task applies to a chunk of arguments."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.pickled = pickle_value(function)


class _ProgressBar:
    """A bar that shows how many calls are done, in a terminal or a notebook."""

    def __init__(self, name: str) -> None:
        from rich.console import Console
        from rich.progress import MofNCompleteColumn, Progress

        columns = (*Progress.get_default_columns(), MofNCompleteColumn())
        self._progress = Progress(*columns, console=Console(stderr=True))
        self._task = self._progress.add_task(name, total=0)
        self._total = 0

    def add(self, future: RemoteFuture[Any], calls: int) -> None:
        """Add ``calls`` to the total, and count them as done when the future completes."""
        self._total += calls
        self._progress.update(self._task, total=self._total)
        self._progress.start()
        future.add_done_callback(lambda _: self._progress.advance(self._task, calls))

    def stop(self) -> None:
        self._progress.stop()


class Executor(futures.Executor):
    """Runs functions on a cluster. Use it as a context manager, or call ``shutdown``.

    ``url`` and ``token`` are as in ``accord.client.Client``. ``files`` are placed in the functions'
    working directory. ``progress`` shows a progress bar in a terminal or notebook. Other keywords are task
    fields, such as ``limits={"wall": 3600}``, ``requires``, ``env``, ``network`` or ``redundancy``.

    The packages that functions use are installed automatically, as is the caller's Python version if no
    executor has it. Pass ``environment`` to use a named environment instead, or None if the executors have
    the packages.

    ``public=True`` lets volunteers run the functions. Two of them who collude can return a pickle that runs
    code on this machine, so it raises ValueError unless you pass ``allow_volunteer_pickles=True``.

    Raises AccordClientError if the server does not respond, and RuntimeError if ``environment`` has a
    different Python version.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        files: Mapping[str, Content] | None = None,
        name: str = "functions",
        progress: bool = False,
        allow_volunteer_pickles: bool = False,
        **options: Any,
    ) -> None:
        if options.get("public") and not allow_volunteer_pickles:
            raise ValueError(
                "With public=True, results come from volunteers and are unpickled here, so two volunteers "
                "who collude can run code on this machine. To accept that risk, pass "
                "allow_volunteer_pickles=True."
            )
        self._progress_bar = _ProgressBar(name) if progress else None
        self._client = Client(url, token)
        self._name = name
        self._options = options
        self._uploaded_digests: set[str] = set()
        """The server keeps an upload for as long as a task references it."""
        self._target = detect_target(self._client)
        if "environment" in options:
            self._check_python_version(options["environment"])
        if not self._target.needs_interpreter and not options.get("environment"):
            options["requires"] = {
                "language_version": LOCAL_PYTHON_VERSION,
                **options.get("requires", {}),
            }
        self._files = {
            path: self._upload_if_large(content) for path, content in (files or {}).items()
        }
        self._runtime_files = self._prepare_runtime_files()
        self._environments: dict[frozenset[str], str | None] = {}
        """Environment names, by the set of modules that each provides."""
        self._environment_lock = threading.Lock()
        self._state_changed = threading.Condition()
        self._unsent: deque[tuple[RemoteFuture[Any], dict[str, Any]]] = deque()
        self._in_flight: dict[int, RemoteFuture[Any]] = {}
        """Calls that were sent and are not known to be done, by batch index."""
        self._is_shut_down = False
        self._all_sent = False
        self._fatal_error: BaseException | None = None
        self._batch_id = ""
        self._next_index = 0
        self._threads = [
            threading.Thread(
                target=self._run_thread, args=(loop,), name=f"accord-{name}", daemon=True
            )
            for loop in (self._send_loop, self._receive_loop)
        ]
        _live_executors.add(self)
        for thread in self._threads:
            thread.start()

    # -- public interface----------------------------------------------------------------

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> RemoteFuture[T]:
        """Schedule ``fn(*args, **kwargs)`` and return its future. Pickling errors are raised immediately."""
        target: object = fn
        if isinstance(target, _MappedFunction):
            arguments: tuple[bool, list[tuple[Any, dict[str, Any]]]]
            function, arguments = target.pickled, (True, [(call_args, {}) for call_args in args[0]])
        else:
            function, arguments = pickle_value(fn), (False, [(args, kwargs)])
        arrays: list[Content] = []
        pickled_args = pickle_value(
            arguments, lambda array: self._inline_or_upload_array(array, arrays)
        )
        files = {
            **self._files,
            **self._runtime_files,
            f"{_RUNTIME_DIR}/function": self._upload_if_large(function.data),
            f"{_RUNTIME_DIR}/arguments": self._upload_if_large(
                pickled_args.data, _MAX_INLINE_ARGUMENT_BYTES
            ),
            **{f"{_RUNTIME_DIR}/array-{number}": array for number, array in enumerate(arrays)},
        }
        task = spec(
            files,
            language="python",
            execute=["python3", f"{_RUNTIME_DIR}/call.py"],
            outputs=[_RESULT_PATH],
            **{
                "environment": self._environment_for(function.modules | pickled_args.modules),
                **self._options,
            },
        )
        future: RemoteFuture[T] = RemoteFuture()
        with self._state_changed:
            if self._fatal_error is not None:
                raise futures.BrokenExecutor(str(self._fatal_error)) from self._fatal_error
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            self._unsent.append((future, task))
            self._state_changed.notify_all()
            if self._progress_bar:
                self._progress_bar.add(future, len(arguments[1]))
        return future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
    ) -> Iterator[T]:
        """Return the results of ``fn`` for each set of arguments, in order.

        Each task makes ``chunksize`` calls: choose it so that a task takes at least a second. Raises
        TimeoutError after ``timeout`` seconds.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        calls = zip(*iterables)  # noqa: B905  # stops at the shortest, like the base class
        chunks = iter(lambda: list(itertools.islice(calls, chunksize)), [])
        mapped = cast("Callable[..., list[T]]", _MappedFunction(fn))
        return _flatten_chunks(super().map(mapped, chunks, timeout=timeout))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002  # the signature of the base
        """Stop accepting calls. ``wait`` blocks until all are done; ``cancel_futures`` cancels pending
        ones.
        """
        with self._state_changed:
            self._is_shut_down = True
            outstanding = [*self._in_flight.values(), *(future for future, _ in self._unsent)]
            self._state_changed.notify_all()
        if cancel_futures:
            for future in outstanding:
                future.cancel()
        if wait:
            for thread in self._threads:
                thread.join()
            self._client.close()
            if self._progress_bar:
                self._progress_bar.stop()

    def abort(self) -> None:
        """Cancel all calls, including running ones, and shut down. Blocks until their processes are gone."""
        self.shutdown(wait=False, cancel_futures=True)
        self._threads[0].join()  # let the sender finish, so that its tasks are cancelled too
        if self._batch_id:
            with contextlib.suppress(Conflict):  # already done
                _retry_forever(lambda: self._client.cancel_batch(self._batch_id))
        self.shutdown()

    # -- contents ------------------------------------------------------------------------

    def _check_python_version(self, environment: str | None) -> None:
        """Raise RuntimeError if tasks would run another Python version, which could not load the pickles."""
        versions = {entry["name"]: entry["python"] for entry in self._client.environments()}
        if environment is None and self._target.needs_interpreter:
            reason = "no executor has it. Leave out environment=None, and it is brought along"
        elif (version := versions.get(environment)) and version != LOCAL_PYTHON_VERSION:
            reason = f"{environment} is for {version}. Create it again with --python {LOCAL_PYTHON_VERSION}"
        else:
            return
        self._client.close()
        raise RuntimeError(f"Your functions need Python {LOCAL_PYTHON_VERSION}, but {reason}.")

    def _environment_for(self, modules: frozenset[str]) -> str | None:
        """Return the name of a cached environment with the local versions of ``modules``, or None if
        unneeded.
        """
        if not (modules or self._target.needs_interpreter) or "environment" in self._options:
            return None
        with self._environment_lock:
            for provided, name in self._environments.items():
                if modules <= provided:
                    return name
            name = self._environments[modules] = self._ensure_environment(
                *pin_installed_packages(modules)
            )
            return name

    def _ensure_environment(self, packages: Sequence[str], versions: str) -> str | None:
        if not packages and not self._target.needs_interpreter:
            return None
        fingerprint = f"{self._target} {versions}"
        name = f"functions-{hashlib.sha256(fingerprint.encode()).hexdigest()[:12]}"
        if any(entry["name"] == name for entry in self._client.environments()):
            return name
        sys.stderr.write(
            f"Accord installs {', '.join(packages) or 'Python'} for your functions. This is done once, "
            "and may take some minutes.\n"
        )
        with tempfile.TemporaryDirectory(prefix="accord-env-") as temp_dir:
            constraints = Path(temp_dir, "versions.txt")
            constraints.write_text(versions)
            pip_args = ["--quiet", *packages, "-c", str(constraints)] if packages else []
            create_environment(self._client, name, pip_args, self._target)
        return name

    def _prepare_runtime_files(self) -> dict[str, Content]:
        files = {f"{_RUNTIME_DIR}/call.py": _read_module_source("accord.futures.worker")}
        package = Path(cloudpickle.__file__).parent
        for path in sorted(package.glob("*.py")):
            files[f"{_RUNTIME_DIR}/cloudpickle/{path.name}"] = path.read_bytes()
        return {path: self._upload_if_large(data) for path, data in files.items()}

    def _inline_or_upload_array(self, array: pickle.PickleBuffer, arrays: list[Content]) -> bool:
        """A pickle buffer callback: return True to keep a small array in the pickle.

        A large array becomes a separate file, because many calls often share it.
        """
        data = array.raw()
        if data.nbytes <= _MAX_INLINE_ARGUMENT_BYTES:
            return True
        arrays.append(self._upload_if_large(data))
        return False

    def _upload_if_large(
        self, content: Content | memoryview, max_inline_bytes: int = _MAX_INLINE_SHARED_BYTES
    ) -> Content:
        """Return small content unchanged. Upload large content once, and return a reference to it."""
        if isinstance(content, str):
            content = content.encode()
        if isinstance(content, Mapping) or (
            isinstance(content, bytes) and len(content) <= max_inline_bytes
        ):
            return content
        digest = hashlib.sha256(content).hexdigest()
        if digest not in self._uploaded_digests:
            self._client.upload(io.BytesIO(content))
            self._uploaded_digests.add(digest)
        return {"sha256": digest}

    # -- threads -------------------------------------------------------------------------

    def _run_thread(self, loop: Callable[[], None]) -> None:
        """Run a background loop. An unhandled error fails every outstanding future."""
        try:
            loop()
        except BaseException as error:  # noqa: BLE001  # propagated to every future
            with self._state_changed:
                self._fatal_error = self._fatal_error or error
                outstanding = [*self._in_flight.values(), *(future for future, _ in self._unsent)]
                self._in_flight.clear()
                self._unsent.clear()
                self._state_changed.notify_all()
            for future in outstanding:
                _resolve_future(future, error=error)

    def _send_loop(self) -> None:
        """Submit queued calls in chunks, and close the batch after shutdown."""
        while chunk := self._next_chunk():
            indexes = range(self._next_index, self._next_index + len(chunk))
            with self._state_changed:  # register first: a task may finish immediately
                self._in_flight.update(zip(indexes, (future for future, _ in chunk), strict=True))
            try:
                _retry_forever(functools.partial(self._add_to_batch, [task for _, task in chunk]))
                self._next_index = indexes.stop
            except Invalid as error:
                self._fail_rejected(indexes, error)
            with self._state_changed:
                self._state_changed.notify_all()
        if self._batch_id:
            _retry_forever(lambda: self._client.close_batch(self._batch_id))
        with self._state_changed:
            self._all_sent = True
            self._state_changed.notify_all()

    def _fail_rejected(self, indexes: range, error: Invalid) -> None:
        with self._state_changed:
            rejected = [self._in_flight.pop(index) for index in indexes if index in self._in_flight]
        for future in rejected:
            _resolve_future(future, error=error)
        if self._batch_id:
            self._next_index = _retry_forever(lambda: self._client.batch(self._batch_id)).total

    def _next_chunk(self) -> list[tuple[RemoteFuture[Any], dict[str, Any]]]:
        """Block until calls are queued and return them. An empty list means that no more will come."""
        while True:
            with self._state_changed:
                self._state_changed.wait_for(
                    lambda: self._unsent or self._is_shut_down or self._fatal_error
                )
                if not self._unsent or self._fatal_error:
                    return []
                count = min(len(self._unsent), _MAX_TASKS_PER_REQUEST)
                taken = [self._unsent.popleft() for _ in range(count)]
            # On a cancelled future, mark_running notifies its waiters and returns False.
            not_cancelled = [
                call for call in taken if not call[0].cancelled() or call[0].mark_running()
            ]
            if not_cancelled:
                return not_cancelled

    def _add_to_batch(self, tasks: Sequence[Mapping[str, Any]]) -> None:
        if not self._batch_id:
            self._batch_id = self._client.create_batch(tasks=[], open=True, name=self._name).id
        self._client.extend_batch(self._batch_id, tasks, index=self._next_index)

    def _receive_loop(self) -> None:
        """Collect results as tasks finish."""
        with ThreadPoolExecutor(8, "accord-results") as pool:
            watcher: BatchWatcher | None = None
            while self._wait_for_in_flight():
                watcher = watcher or BatchWatcher(self._client, self._batch_id)
                had_results = _retry_forever(functools.partial(self._poll_results, watcher, pool))
                _retry_forever(
                    functools.partial(
                        watcher.wait, _MAX_POLL_INTERVAL_SECONDS, had_results=had_results
                    )
                )

    def _wait_for_in_flight(self) -> bool:
        """Block until a call is in flight. Return False if no more results will come."""
        with self._state_changed:
            self._state_changed.wait_for(
                lambda: (self._in_flight and self._batch_id) or self._all_sent or self._fatal_error
            )
            return bool(self._in_flight) and self._fatal_error is None

    def _poll_results(self, watcher: BatchWatcher, pool: futures.Executor) -> bool:
        """Schedule the download of each finished call's result. Return whether there were any."""
        had_results = False
        for result in watcher.poll():
            with self._state_changed:
                future = self._in_flight.get(result["index"])
            if future is None:
                continue
            if result["status"] in UNFINISHED_STATUSES:
                self._sync_unfinished(future, result)
            else:
                self._untrack(result["index"])
                pool.submit(self._resolve_from_task, future, result)
                had_results = True
        return had_results

    def _sync_unfinished(self, future: RemoteFuture[Any], result: Mapping[str, Any]) -> None:
        """Mark the future of a started task as running, or cancel the task of a cancelled future."""
        future.task = result["id"]
        if (future.cancelled() or result["status"] != "pending") and not future.mark_running():
            with contextlib.suppress(Conflict):  # already done
                _retry_forever(functools.partial(self._client.cancel, result["id"]))
            self._untrack(result["index"])

    def _untrack(self, index: int) -> None:
        with self._state_changed:
            del self._in_flight[index]

    def _resolve_from_task(self, future: RemoteFuture[Any], result: Mapping[str, Any]) -> None:
        """Complete a future with the outcome of its task."""
        future.task = result["id"]
        try:
            error, value = _retry_forever(functools.partial(self._fetch_outcome, result))
        except Exception as fetch_error:  # noqa: BLE001  # unpickling can raise anything
            error, value = fetch_error, None
        else:
            if error is not None:
                error.__cause__ = RemoteTraceback(value)
        _resolve_future(future, value, error)

    def _fetch_outcome(self, result: Mapping[str, Any]) -> tuple[BaseException | None, Any]:
        """Return ``(exception, traceback)`` or ``(None, result)``. Raises TaskFailed if there is neither."""
        task_id = result["id"]
        if _RESULT_PATH in result["files"]:
            data = self._client.file(task_id, f"outputs/{_RESULT_PATH}")
            return cast("tuple[BaseException | None, Any]", pickle.loads(data))  # noqa: S301  # trusted executors
        reason = self._client.explain(task_id)
        if result["status"] == "success":
            reason = "The result is larger than the size limit for output files."
            if self._options.get("public"):
                reason += " Or no two owners produced exactly the same result."
        raise TaskFailed(f"{reason} (Task {task_id}.)")


def _flatten_chunks(chunks: Iterator[list[T]]) -> Iterator[T]:
    """Yield the items of each chunk, dropping references to them along the way."""
    for chunk in chunks:
        chunk.reverse()
        while chunk:
            yield chunk.pop()


def _resolve_future(
    future: RemoteFuture[Any], result: Any = None, error: BaseException | None = None
) -> None:
    """Set a future's result or exception, unless it was cancelled."""
    if not future.mark_running():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


def _retry_forever(call: Callable[[], T]) -> T:
    """Retry a request for as long as the server is unavailable, so that no call is lost."""
    while True:
        try:
            return call()
        except (Unreachable, Unavailable):  # the client has already backed off
            continue


_live_executors: weakref.WeakSet[Executor] = weakref.WeakSet()


def _shutdown_at_exit() -> None:
    """Wait for outstanding calls at interpreter exit, as the standard executors do."""
    for executor in list(_live_executors):
        executor.shutdown()


# This hook runs before ThreadPoolExecutor's own shutdown hook; an ``atexit`` hook would run after it.
threading._register_atexit(_shutdown_at_exit)  # type: ignore[attr-defined]


def _read_module_source(module: str) -> bytes:
    loaded = sys.modules.get(module) or __import__(module, fromlist=["_"])
    return Path(str(loaded.__file__)).read_bytes()
