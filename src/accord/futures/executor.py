"""Runs Python functions on the machines of a platform, by the interface of ``concurrent.futures``.

    from accord.futures import Executor

    with Executor() as executor:
        print(sum(executor.map(simulate, range(5000), chunksize=10)))

Functions, arguments and results travel as pickles (cloudpickle), so closures, lambdas and functions of a
notebook work. Each call, or each chunk of ``map``, is a task of one batch. Results are unpickled here: use
platforms whose executors you trust.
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
from accord.client.batch_watcher import Following
from accord.client.environments import OWN_VERSION, create, installed, target_of
from accord.client.model import OPEN
from accord.client.specs import Uploaded
from accord.futures.pickling import pickle_value

__all__ = ["Executor", "RemoteFuture", "TaskFailed"]

T = TypeVar("T")
Content = str | bytes | Uploaded

_FOLDER = ".accord"
"""The folder in the work directory that has our files."""
_RESULT = f"{_FOLDER}/result"
_SHARED = 4 * 1024
"""Bytes from which a content that many calls need is uploaded once."""
_LARGE = 256 * 1024
"""Bytes from which the arguments of one call are uploaded by themselves."""
_PORTION = 1000
"""Tasks that are sent together at most."""
_HELD = 0.5
"""Seconds after which the other calls are looked at, while the oldest still runs."""


class TaskFailed(RuntimeError):
    """The call ended without a result: its process was killed, or reached a limit of its task."""


class RemoteTraceback(Exception):
    """The cause of an exception that a function raised: its traceback on the other machine."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def __str__(self) -> str:
        return f'\n"""\n{self.text}"""'


class RemoteFuture(futures.Future[T]):
    """The future result of a call. ``task`` is the id of its task, whose output has what was printed."""

    task: str = ""
    _started: bool | None = None

    def start(self) -> bool:
        """Return False if it was cancelled. Else it cannot be cancelled any more."""
        if self._started is None:
            self._started = self.set_running_or_notify_cancel()
        return self._started


class _Each:
    """A function that one task calls for many arguments."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.pickled = pickle_value(function)


class _Bar:
    """A bar that shows how many calls are done, in a terminal or a notebook."""

    def __init__(self, name: str) -> None:
        from rich.console import Console
        from rich.progress import MofNCompleteColumn, Progress

        columns = (*Progress.get_default_columns(), MofNCompleteColumn())
        self._progress = Progress(*columns, console=Console(stderr=True))
        self._task = self._progress.add_task(name, total=0)
        self._total = 0

    def add(self, future: RemoteFuture[Any], calls: int) -> None:
        """Count so many calls, which are done with the future."""
        self._total += calls
        self._progress.update(self._task, total=self._total)
        self._progress.start()
        future.add_done_callback(lambda _: self._progress.advance(self._task, calls))

    def end(self) -> None:
        """Leave the bar as it is."""
        self._progress.stop()


class Executor(futures.Executor):
    """Calls functions on the executors of a platform. Close it by ``with``, or by ``shutdown``.

    ``url`` and ``token`` are those of ``accord.client.Client``. ``files`` are put into the folder in which
    the functions run. ``progress`` shows a bar in a terminal or notebook. All else is what a task takes, such
    as ``limits={"wall": 3600}``, ``requires``, ``env``, ``network`` or ``redundancy``. The packages that
    functions use are installed for them, and the caller's Python if the executors have another one.
    ``environment`` names other packages, or is None where the executors have them. Raises AccordClientError
    where no platform answers, and RuntimeError if ``environment`` has another version of Python.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        files: Mapping[str, Content] | None = None,
        name: str = "functions",
        progress: bool = False,
        **options: Any,
    ) -> None:
        self._bar = _Bar(name) if progress else None
        self._client = Client(url, token)
        self._name = name
        self._options = options
        self._uploads: set[str] = set()
        """SHA-256 of what is there. It stays as long as a task names it."""
        self._target = target_of(self._client)
        if "environment" in options:
            self._check_python(options["environment"])
        if not self._target.missing and not options.get("environment"):
            options["requires"] = {"language_version": OWN_VERSION, **options.get("requires", {})}
        self._files = {path: self._shared(content) for path, content in (files or {}).items()}
        self._own = self._own_files()
        self._environments: dict[frozenset[str], str | None] = {}
        """The names of environments, by the modules for which they were made."""
        self._making = threading.Lock()
        self._changed = threading.Condition()
        self._waiting: deque[tuple[RemoteFuture[Any], dict[str, Any]]] = deque()
        self._sent: dict[int, RemoteFuture[Any]] = {}
        """The calls whose end is not known, by their place in the batch."""
        self._shut = False
        self._all_sent = False
        self._broken: BaseException | None = None
        self._batch = ""
        self._total = 0
        self._threads = [
            threading.Thread(target=self._guarded, args=(work,), name=f"accord-{name}", daemon=True)
            for work in (self._send, self._receive)
        ]
        _open.add(self)
        for thread in self._threads:
            thread.start()

    # -- what users call -----------------------------------------------------------------

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> RemoteFuture[T]:
        """Return the future result of ``fn(*args, **kwargs)``. Raises what pickling raises."""
        called: object = fn
        if isinstance(called, _Each):
            arguments: tuple[bool, list[tuple[Any, dict[str, Any]]]]
            function, arguments = called.pickled, (True, [(one, {}) for one in args[0]])
        else:
            function, arguments = pickle_value(fn), (False, [(args, kwargs)])
        arrays: list[Content] = []
        given = pickle_value(arguments, lambda array: self._apart(array, arrays))
        files = {
            **self._files,
            **self._own,
            f"{_FOLDER}/function": self._shared(function.data),
            f"{_FOLDER}/arguments": self._shared(given.data, _LARGE),
            **{f"{_FOLDER}/array-{number}": array for number, array in enumerate(arrays)},
        }
        task = spec(
            files,
            language="python",
            execute=["python3", f"{_FOLDER}/call.py"],
            outputs=[_RESULT],
            **{"environment": self._environment(function.modules | given.modules), **self._options},
        )
        future: RemoteFuture[T] = RemoteFuture()
        with self._changed:
            if self._broken is not None:
                raise futures.BrokenExecutor(str(self._broken)) from self._broken
            if self._shut:
                raise RuntimeError("cannot schedule new futures after shutdown")
            self._waiting.append((future, task))
            self._changed.notify_all()
            if self._bar:
                self._bar.add(future, len(arguments[1]))
        return future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
    ) -> Iterator[T]:
        """Return the results of ``fn`` for each of the arguments, in their order. One task calls it
        ``chunksize`` times: take so many that a task lasts a second or more. Raises TimeoutError after
        ``timeout`` seconds.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        calls = zip(*iterables)  # noqa: B905  # ends with the shortest, as that of concurrent.futures
        chunks = iter(lambda: list(itertools.islice(calls, chunksize)), [])
        each = cast("Callable[..., list[T]]", _Each(fn))
        return _one_by_one(super().map(each, chunks, timeout=timeout))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002  # the signature of the base
        """Take no more calls. ``wait`` for all that run; ``cancel_futures`` that have not begun."""
        with self._changed:
            self._shut = True
            known = [*self._sent.values(), *(future for future, _ in self._waiting)]
            self._changed.notify_all()
        if cancel_futures:
            for future in known:
                future.cancel()
        if wait:
            for thread in self._threads:
                thread.join()
            self._client.close()
            if self._bar:
                self._bar.end()

    def abort(self) -> None:
        """Cancel all calls, also those that run, and take no more. Returns when their programs are dead."""
        self.shutdown(wait=False, cancel_futures=True)
        self._threads[0].join()  # what it still sends is cancelled too
        if self._batch:
            with contextlib.suppress(Conflict):  # it is done
                _lasting(lambda: self._client.cancel_batch(self._batch))
        self.shutdown()

    # -- contents ------------------------------------------------------------------------

    def _check_python(self, environment: str | None) -> None:
        """Raise RuntimeError if functions would meet another version of Python, which cannot read them."""
        versions = {one["name"]: one["python"] for one in self._client.environments()}
        if environment is None and self._target.missing:
            why = "no executor has it. Leave out environment=None, and it is brought along"
        elif (other := versions.get(environment)) and other != OWN_VERSION:
            why = f"{environment} is for {other}. Create it again with --python {OWN_VERSION}"
        else:
            return
        self._client.close()
        raise RuntimeError(f"Your functions need Python {OWN_VERSION}, but {why}.")

    def _environment(self, modules: frozenset[str]) -> str | None:
        """Return the name of an environment that has some modules as they are here. It is made once."""
        if not (modules or self._target.missing) or "environment" in self._options:
            return None
        with self._making:
            for known, name in self._environments.items():
                if modules <= known:
                    return name
            name = self._environments[modules] = self._made(*installed(modules))
            return name

    def _made(self, packages: Sequence[str], versions: str) -> str | None:
        if not packages and not self._target.missing:
            return None
        about = f"{self._target} {versions}"
        name = f"functions-{hashlib.sha256(about.encode()).hexdigest()[:12]}"
        if any(one["name"] == name for one in self._client.environments()):
            return name
        sys.stderr.write(
            f"Accord installs {', '.join(packages) or 'Python'} for your functions. This is done once, "
            "and may take some minutes.\n"
        )
        with tempfile.TemporaryDirectory(prefix="accord-env-") as folder:
            constraints = Path(folder, "versions.txt")
            constraints.write_text(versions)
            wanted = ["--quiet", *packages, "-c", str(constraints)] if packages else []
            create(self._client, name, wanted, self._target)
        return name

    def _own_files(self) -> dict[str, Content]:
        found = {f"{_FOLDER}/call.py": _source_of("accord.futures.worker")}
        package = Path(cloudpickle.__file__).parent
        for path in sorted(package.glob("*.py")):
            found[f"{_FOLDER}/cloudpickle/{path.name}"] = path.read_bytes()
        return {path: self._shared(data) for path, data in found.items()}

    def _apart(self, array: pickle.PickleBuffer, arrays: list[Content]) -> bool:
        """Return True if an array belongs into the pickle of its call. A large one gets a file: many calls
        have the same.
        """
        data = array.raw()
        if data.nbytes <= _LARGE:
            return True
        arrays.append(self._shared(data))
        return False

    def _shared(self, content: Content | memoryview, most: int = _SHARED) -> Content:
        """Return a content as tasks name it: one that is large is uploaded, once for all calls."""
        if isinstance(content, str):
            content = content.encode()
        if isinstance(content, Mapping) or (isinstance(content, bytes) and len(content) <= most):
            return content
        digest = hashlib.sha256(content).hexdigest()
        if digest not in self._uploads:
            self._client.upload(io.BytesIO(content))
            self._uploads.add(digest)
        return {"sha256": digest}

    # -- threads -------------------------------------------------------------------------

    def _guarded(self, work: Callable[[], None]) -> None:
        """Do the work of a thread. What it cannot handle ends every call with that error."""
        try:
            work()
        except BaseException as error:  # noqa: BLE001  # told by every future
            with self._changed:
                self._broken = self._broken or error
                left = [*self._sent.values(), *(future for future, _ in self._waiting)]
                self._sent.clear()
                self._waiting.clear()
                self._changed.notify_all()
            for future in left:
                _end(future, error=error)

    def _send(self) -> None:
        """Send calls as they come, together where there are many."""
        while portion := self._portion():
            places = range(self._total, self._total + len(portion))
            with self._changed:  # before they are sent: they may end at once
                self._sent.update(zip(places, (future for future, _ in portion), strict=True))
            try:
                _lasting(functools.partial(self._add, [task for _, task in portion]))
                self._total = places.stop
            except Invalid as error:
                self._refused(places, error)
            with self._changed:
                self._changed.notify_all()
        if self._batch:
            _lasting(lambda: self._client.close_batch(self._batch))
        with self._changed:
            self._all_sent = True
            self._changed.notify_all()

    def _refused(self, places: range, error: Invalid) -> None:
        with self._changed:
            ended = [self._sent.pop(place) for place in places if place in self._sent]
        for future in ended:
            _end(future, error=error)
        if self._batch:
            self._total = _lasting(lambda: self._client.batch(self._batch)).total

    def _portion(self) -> list[tuple[RemoteFuture[Any], dict[str, Any]]]:
        """Wait for calls and return them; none where there will be no more."""
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting or self._shut or self._broken)
                if not self._waiting or self._broken:
                    return []
                count = min(len(self._waiting), _PORTION)
                taken = [self._waiting.popleft() for _ in range(count)]
            left = [one for one in taken if not one[0].cancelled() or one[0].start()]
            if left:
                return left

    def _add(self, tasks: Sequence[Mapping[str, Any]]) -> None:
        if not self._batch:
            self._batch = self._client.create_batch(tasks=[], open=True, name=self._name).id
        self._client.extend_batch(self._batch, tasks, at=self._total)

    def _receive(self) -> None:
        """Bring results home as tasks end."""
        with ThreadPoolExecutor(8, "accord-results") as pool:
            following: Following | None = None
            while self._expects():
                following = following or Following(self._client, self._batch)
                news = _lasting(functools.partial(self._look, following, pool))
                _lasting(functools.partial(following.wait, _HELD, news=news))

    def _expects(self) -> bool:
        with self._changed:
            self._changed.wait_for(
                lambda: (self._sent and self._batch) or self._all_sent or self._broken
            )
            return bool(self._sent) and self._broken is None

    def _look(self, following: Following, pool: futures.Executor) -> bool:
        """Have the results of calls that ended fetched. Return whether there were any."""
        news = False
        for line in following.look():
            with self._changed:
                future = self._sent.get(line["index"])
            if future is None:
                continue
            if line["status"] in OPEN:
                self._follow(future, line)
            else:
                self._forget(line["index"])
                pool.submit(self._settle, future, line)
                news = True
        return news

    def _follow(self, future: RemoteFuture[Any], line: Mapping[str, Any]) -> None:
        future.task = line["id"]
        if (future.cancelled() or line["status"] != "pending") and not future.start():
            with contextlib.suppress(Conflict):  # it is done
                _lasting(functools.partial(self._client.cancel, line["id"]))
            self._forget(line["index"])

    def _forget(self, place: int) -> None:
        with self._changed:
            del self._sent[place]

    def _settle(self, future: RemoteFuture[Any], line: Mapping[str, Any]) -> None:
        """Give a future the result of its task."""
        future.task = line["id"]
        try:
            error, found = _lasting(functools.partial(self._result, line))
        except Exception as wrong:  # noqa: BLE001  # whatever the function returned is built here
            error, found = wrong, None
        else:
            if error is not None:
                error.__cause__ = RemoteTraceback(found)
        _end(future, found, error)

    def _result(self, line: Mapping[str, Any]) -> tuple[BaseException | None, Any]:
        """Return the exception of a call and its traceback, or None and its result."""
        task = line["id"]
        if _RESULT in line["files"]:
            data = self._client.file(task, f"outputs/{_RESULT}")
            return cast("tuple[BaseException | None, Any]", pickle.loads(data))  # noqa: S301  # see the top
        why = self._client.explain(task)
        if line["status"] == "success":
            why = "The result is larger than the files that a task may keep."
        raise TaskFailed(f"{why} (Task {task}.)")


def _one_by_one(chunks: Iterator[list[T]]) -> Iterator[T]:
    """Yield what is in some lists, and keep nothing of it."""
    for chunk in chunks:
        chunk.reverse()
        while chunk:
            yield chunk.pop()


def _end(future: RemoteFuture[Any], result: Any = None, error: BaseException | None = None) -> None:
    """Settle a future, unless it was cancelled."""
    if not future.start():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


def _lasting(call: Callable[[], T]) -> T:
    """Return what a call to the platform returns, however long it is away: nothing of it is lost."""
    while True:
        try:
            return call()
        except (Unreachable, Unavailable):  # the client has waited between its own attempts
            continue


_open: weakref.WeakSet[Executor] = weakref.WeakSet()


def _finish() -> None:
    """Wait for the calls of a program that ends, as the executors of Python do."""
    for executor in list(_open):
        executor.shutdown()


# This runs before the end of the thread pools that were imported above; ``atexit`` would run after it.
threading._register_atexit(_finish)  # type: ignore[attr-defined]


def _source_of(module: str) -> bytes:
    found = sys.modules.get(module) or __import__(module, fromlist=["_"])
    return Path(str(found.__file__)).read_bytes()
