"""Turns the calls of an ``accord.futures.Executor`` into the tasks of a batch, and the tasks' outcomes
into results.

Short calls are packed into groups, and each group becomes one task.
"""

from __future__ import annotations

import functools
import json
import logging
import pickle
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import BrokenExecutor, CancelledError, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from accord.client import (
    AccordClientError,
    Client,
    Conflict,
    Invalid,
    NotFound,
    Unavailable,
    Unreachable,
    new_idempotency_key,
)
from accord.client.batch_watcher import BatchWatcher
from accord.client.model import UNFINISHED_STATUSES
from accord.futures.cache import CACHE_LABEL, EarlierCall
from accord.futures.calls import PickledCall, RemoteTraceback, TaskFailed
from accord.futures.grouping import Grouper
from accord.futures.outcomes import Deliverer, OutputForwarder, print_notice
from accord.futures.pickling import BlobUploader
from accord.futures.refresh import ProjectRefresher
from accord.futures.task_template import upload_if_large
from accord.futures.worker import wire

_BATCH_IDLE_TIMEOUT_SECONDS = 20.0
"""The server closes the batch if it gets no request for this long.

The dispatcher then opens another one for later calls.
"""
_HEARTBEAT_SECONDS = 5.0
_SLOW_AFTER_SECONDS = 5.0
_MAX_TASKS_PER_REQUEST = 100
_MAX_POLL_INTERVAL_SECONDS = 0.5
"""How long to wait for the oldest task before checking the others."""
_FOLLOW_AFTER_SECONDS = 2.0
_MAX_FOLLOWED_TASKS = 16
"""The most tasks whose output is copied while they run. Each takes a thread, and a request on the
server.
"""
_CANCEL_TIMEOUT_SECONDS = 5.0
_RESULT_THREADS = 4


@dataclass(eq=False)
class _Group:
    """The calls of one task, by their position in it."""

    calls: dict[int, PickledCall]
    is_attached: bool = False
    """True if an earlier run of the script submitted the task. Of its calls, only those that this run
    has made too are known.
    """
    is_withdrawn: bool = False
    """True if the task is cancelled because one of its calls is. The others are sent again."""
    output: OutputForwarder | None = None
    running_since: float = 0.0
    is_followed: bool = False


def _read_clock() -> float:
    return time.monotonic()  # noqa: TID251 - the client does not depend on the server's Clock


class Dispatcher:
    """One thread sends tasks, one watches them, and a pool downloads their outcomes. Thread-safe."""

    def __init__(
        self,
        client: Client,
        blobs: BlobUploader,
        grouper: Grouper,
        refresher: ProjectRefresher,
        deliverer: Deliverer,
        workers: int,
        batch_fields: Mapping[str, Any],
    ) -> None:
        self._client = client
        self._blobs = blobs
        self._grouper = grouper
        self._refresher = refresher
        self._workers = workers
        self._batch_fields = batch_fields
        self.deliverer = deliverer

        self._changed = threading.Condition()
        self._groups: set[_Group] = set()
        """All groups of calls, from when they are formed until their futures are complete."""
        self._in_flight = 0
        """The number of groups whose tasks are not known to have ended."""
        self._unsent: deque[_Group] = deque()
        self._sending: list[_Group] = []
        """The groups in ``_sent`` that the server has neither accepted nor rejected yet."""
        self._sent: dict[str, dict[int, _Group]] = {}
        """The groups that were sent, by batch id and by their task's index in the batch."""

        self._watchers: dict[str, BatchWatcher] = {}
        self._attached_outputs: dict[str, OutputForwarder] = {}
        self._followers: list[threading.Thread] = []
        self._last_progress_at = _read_clock()

        self._open_batch = ""
        self._next_index = 0
        self.batch_ids: list[str] = []
        """Every batch that the dispatcher has created or attached to."""

        self._is_shut_down = False
        self.error: BaseException | None = None
        """Why no more calls can run."""

        self._threads = [
            threading.Thread(
                target=self._run_guarded, args=(loop,), name="accord-futures", daemon=True
            )
            for loop in (self._send_loop, self._receive_loop)
        ]
        for thread in self._threads:
            thread.start()

    # -- called by the executor ----------------------------------------------------------

    def check_open(self) -> None:
        """Raise BrokenExecutor or RuntimeError if no more calls are accepted."""
        if self.error is not None and not isinstance(self.error, CancelledError):
            raise BrokenExecutor(str(self.error)) from self.error
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def add(self, calls: Iterable[PickledCall]) -> None:
        with self._changed:
            self.check_open()
            if not self._groups:
                self._last_progress_at = _read_clock()
            for call in calls:
                self._grouper.add(call)
            self._form_groups()

    def attach(self, call: PickledCall, earlier: EarlierCall) -> None:
        """Complete a call when a task of an earlier run ends."""
        task = earlier.task
        with self._changed:
            self.check_open()
            groups = self._sent.setdefault(task.batch, {})
            if task.position not in groups:
                output = self._attached_outputs.setdefault(
                    task.id, OutputForwarder(self._client, task.id)
                )
                groups[task.position] = _Group({}, is_attached=True, output=output)
                self._groups.add(groups[task.position])
                self._in_flight += 1
                # Use a new watcher, because the previous one may have moved past this task.
                self._watchers[task.batch] = BatchWatcher(self._client, task.batch)
                if task.batch not in self.batch_ids:
                    self.batch_ids.append(task.batch)
            groups[task.position].calls[earlier.position] = call
            self._changed.notify_all()

    def shut_down(self, *, cancel_futures: bool = False) -> None:
        """Accept no more calls. The threads end once all are done."""
        with self._changed:
            self._is_shut_down = True
            calls = self._list_calls() if cancel_futures else []
            self._changed.notify_all()
        for call in calls:
            call.future.cancel()

    def join(self) -> None:
        for thread in self._threads:
            thread.join()

    @property
    def has_calls(self) -> bool:
        """True if any calls are unfinished."""
        return bool(self._groups or self._grouper)

    def abort(self) -> None:
        """Shut down, and cancel all calls, including running ones."""
        self.shut_down()
        if self.has_calls:
            self._fail(CancelledError("The executor was aborted."))

    def _list_calls(self) -> list[PickledCall]:
        return [*self._grouper.list_calls(), *(c for g in self._groups for c in g.calls.values())]

    def _fail(self, error: BaseException) -> None:
        """Fail every unfinished call, and cancel the tasks."""
        with self._changed:
            if self.error is not None:
                return
            self.error = error
            calls = self._list_calls()
            batch_ids = list(self.batch_ids)
            self._grouper.clear()
            self._groups.clear()
            self._changed.notify_all()
        try:
            for batch_id in batch_ids:
                self._cancel_batch(batch_id)
        finally:
            for call in calls:
                if isinstance(error, CancelledError):
                    call.future.cancel()
                call.future.fail(error)

    def _cancel_batch(self, batch_id: str) -> None:
        try:
            with suppress(Conflict, NotFound):  # already done, or even deleted
                self._client.cancel_batch(batch_id)
                self._client.wait_batch(batch_id, _CANCEL_TIMEOUT_SECONDS)
        except (AccordClientError, TimeoutError) as error:
            print_notice(f"Calls may still run: {error} Check with: accord show {batch_id}")

    def _run_guarded(self, work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001  # propagated to every future
            self._fail(error)

    def _retry[T](self, request: Callable[[], T]) -> T:
        """Repeat a request for as long as the server is unavailable, so that no call is lost."""
        while True:
            try:
                return request()
            except (Unreachable, Unavailable):  # the client has already backed off
                if self.error is not None:
                    raise

    # -- sending -------------------------------------------------------------------------

    def _form_groups(self) -> None:
        """Move calls to ``_unsent``. Requires the lock."""
        # Calls of unknown duration are normally held back until a worker is free. With a cache they
        # are sent after a while anyway: they then finish even if the script exits, and its next run
        # finds their results.
        has_cache = CACHE_LABEL in self._batch_fields["labels"]
        is_slow = has_cache and _read_clock() - self._last_progress_at > _SLOW_AFTER_SECONDS
        while calls := self._grouper.take(self._in_flight, is_slow=is_slow):
            # As in a process pool, a call that a worker is about to get cannot be cancelled.
            is_next = self._in_flight < self._workers
            wanted = [
                c for c in calls if not (is_next or c.future.cancelled()) or c.future.mark_running()
            ]
            if wanted:
                self._unsent.append(group := _Group(dict(enumerate(wanted))))
                self._groups.add(group)
                self._in_flight += 1
            self._changed.notify_all()

    def _is_finished(self) -> bool:
        return self.error is not None or (self._is_shut_down and not self.has_calls)

    def _send_loop(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(
                    lambda: self._unsent or self._is_finished(), _HEARTBEAT_SECONDS
                )
                if self._is_finished():
                    break
                count = min(len(self._unsent), _MAX_TASKS_PER_REQUEST)
                groups = [self._unsent.popleft() for _ in range(count)]
            if groups or self._open_batch:
                self._send(groups)
        if self._open_batch and self.error is None:
            with suppress(NotFound):
                self._retry(lambda: self._client.close_batch(self._open_batch))

    def _send(self, groups: list[_Group]) -> None:
        """Add tasks to the open batch. With no tasks, this tells the server that the caller is alive."""
        tasks = [self._retry(functools.partial(self._build_task, group)) for group in groups]
        if not self._open_batch:
            self._create_batch()
        batch_id = self._open_batch
        first = self._next_index
        # Register the groups first, because a task may end before the response arrives.
        with self._changed:
            self._sent[batch_id].update(enumerate(groups, first))
            self._sending = groups
        try:
            self._retry(lambda: self._client.extend_batch(batch_id, tasks, index=first))
            self._next_index += len(groups)
        except (Conflict, Invalid, NotFound) as error:
            self._handle_rejection(groups, first, error)
        with self._changed:
            self._sending = []
            self._changed.notify_all()

    def _create_batch(self) -> None:
        request = functools.partial(
            self._client.create_batch,
            tasks=[],
            open=True,
            idle_timeout=_BATCH_IDLE_TIMEOUT_SECONDS,
            key=new_idempotency_key(),
            **self._batch_fields,
        )
        batch_id = self._retry(request).id
        with self._changed:
            # The batch was created too late for ``_fail`` to cancel it, but it closes by itself.
            if self.error is not None:
                raise self.error
            self._open_batch = batch_id
            self._next_index = 0
            self._sent[batch_id] = {}
            self._watchers[batch_id] = BatchWatcher(self._client, batch_id)
            self.batch_ids.append(batch_id)

    def _handle_rejection(self, groups: list[_Group], first: int, error: AccordClientError) -> None:
        if isinstance(error, NotFound):
            self._blobs.expire()

        try:
            batch = self._retry(lambda: self._client.batch(self._open_batch))
        except NotFound:
            batch = None
        if batch and batch.status in ("cancelling", "cancelled"):
            raise TaskFailed(f"Batch {batch.id} was cancelled.") from error

        self._next_index = batch.total if batch else first
        with self._changed:
            sent = self._sent[self._open_batch]
            indexes = range(self._next_index, first + len(groups))
            rejected = [sent.pop(index) for index in indexes if index in sent]
            # The batch was closed while this machine was asleep or cut off, and may have been deleted.
            if batch is None or isinstance(error, Conflict):
                self._open_batch = ""
                self._unsent.extendleft(reversed(rejected))
                return
            # Only the first rejected group fails. Those after it get another try.
            self._unsent.extendleft(reversed(rejected[1:]))
            self._in_flight -= 1

        for call in rejected[0].calls.values():
            call.future.fail(error)
        self._release(rejected[0], [])

    def _build_task(self, group: _Group) -> dict[str, Any]:
        calls = list(group.calls.values())
        template = self._refresher.renew(calls)

        functions: dict[wire.Payload, wire.Payload] = {}  # equal ones are pickled once
        content = wire.TaskCallList(
            calls=[(functions.setdefault(c.function, c.function), c.arguments) for c in calls],
            main_names=sorted({name for call in calls for name in call.needs.main_names}),
            max_seconds=2 * self._grouper.group_seconds,
        )
        files = {
            wire.GROUP_FILE: upload_if_large(self._blobs, pickle.dumps(content)),
            wire.CALLS_FILE: upload_if_large(self._blobs, json.dumps([c.summary for c in calls])),
            **{f"{wire.BLOB_DIR}/{d}": {"sha256": d} for call in calls for d in call.needs.blobs},
        }
        others = f" and {len(calls) - 1} more" if len(calls) > 1 else ""
        return template.build_task(calls[0].summary["call"] + others, files)

    # -- receiving -----------------------------------------------------------------------

    def _receive_loop(self) -> None:
        with ThreadPoolExecutor(_RESULT_THREADS, "accord-results") as pool:
            while watchers := self._wait_for_tasks():
                ended = [
                    self._retry(
                        functools.partial(self._poll_unless_deleted, batch_id, watcher, pool)
                    )
                    for batch_id, watcher in watchers
                ]
                wait = watchers[0][1].wait
                with suppress(NotFound):  # the next poll notices a deleted batch
                    self._retry(
                        functools.partial(wait, _MAX_POLL_INTERVAL_SECONDS, had_results=any(ended))
                    )

    def _wait_for_tasks(self) -> list[tuple[str, BatchWatcher]]:
        """Block until tasks are in flight, and return their batches. Empty if no more will be."""
        with self._changed:
            self._form_groups()
            self._changed.wait_for(lambda: any(self._sent.values()) or self._is_finished())
            if self._is_finished():
                return []
            return [(id_, watcher) for id_, watcher in self._watchers.items() if self._sent[id_]]

    def _poll_unless_deleted(
        self, batch_id: str, watcher: BatchWatcher, pool: ThreadPoolExecutor
    ) -> bool:
        try:
            return self._poll(batch_id, watcher, pool)
        except NotFound:
            with self._changed:
                # Groups that never reached the batch go into the next one.
                self._changed.wait_for(lambda: not self._sending or self.error)
                lost = [*self._sent[batch_id].values()]
                self._sent[batch_id].clear()
                self._in_flight -= len(lost)
            for group in lost:
                self._fail_deleted(group)
            return True

    def _fail_deleted(self, group: _Group) -> None:
        """Fail the calls of a deleted task. They have probably run, so they are not sent again."""
        for call in group.calls.values():
            call.future.fail(
                TaskFailed(
                    "The call's task was deleted before its result was read. Submit it again."
                )
            )
        self._release(group, [])

    def _poll(self, batch_id: str, watcher: BatchWatcher, pool: ThreadPoolExecutor) -> bool:
        """Handle the changes of a batch's tasks. Return whether any has ended."""
        has_ended = False
        groups = self._sent[batch_id]
        for result in watcher.poll():
            with self._changed:
                if (group := groups.get(result["index"])) is None:
                    continue
                group.output = group.output or OutputForwarder(
                    self._client, result["id"], self.deliverer.escape
                )

                if result["status"] not in UNFINISHED_STATUSES:
                    del groups[result["index"]]
                    self._in_flight -= 1
                    pool.submit(self._run_guarded, functools.partial(self._finish, group, result))
                    has_ended = True
                    continue
                calls = list(group.calls.values())

            self._sync_futures(group, calls, result)
            if result["status"] == "running":
                self._follow_if_long(group, group.output)
        return has_ended

    def _follow_if_long(self, group: _Group, output: OutputForwarder) -> None:
        group.running_since = group.running_since or _read_clock()
        if group.is_followed or _read_clock() < group.running_since + _FOLLOW_AFTER_SECONDS:
            return
        self._followers = [thread for thread in self._followers if thread.is_alive()]
        if len(self._followers) < _MAX_FOLLOWED_TASKS:
            group.is_followed = True
            self._followers.append(threading.Thread(target=output.follow, daemon=True))
            self._followers[-1].start()

    def _sync_futures(
        self, group: _Group, calls: list[PickledCall], result: Mapping[str, Any]
    ) -> None:
        """Mark the futures of a started task as running, or withdraw a task that has a cancelled call."""
        has_started = result["status"] != "pending"
        has_cancelled = False
        for call in calls:
            call.future.task = result["id"]
            if has_started or call.future.cancelled():
                is_running = call.future.mark_running()
                if not is_running:
                    has_cancelled = True
        is_wanted = has_started and not all(call.future.cancelled() for call in calls)
        if has_cancelled and not is_wanted and not group.is_withdrawn:
            group.is_withdrawn = True
            with suppress(Conflict, NotFound):  # already done, or even deleted
                self._retry(functools.partial(self._client.cancel, result["id"]))

    def _finish(self, group: _Group, result: Mapping[str, Any]) -> None:
        try:
            self._complete_calls(group, result)
        except NotFound:
            self._fail_deleted(group)

    def _complete_calls(self, group: _Group, result: Mapping[str, Any]) -> None:
        """Complete the futures of a task that has ended, and send the calls that it did not run again."""
        task_id = result["id"]
        records, footer = (
            self._retry(lambda: self.deliverer.fetch_records(self._client, task_id))
            if wire.RECORDS_OUTPUT in result["files"]
            else ([], None)
        )

        if group.output and result["verdict"]:
            streams = ("stdout", "stderr") if result["stdout"] else ("stderr",)
            self._retry(functools.partial(group.output.finish, streams))
        if footer and footer["initializer_error"]:
            raise _log_initializer_error(footer["initializer_error"])

        ran = {
            call: records[n]
            for n, call in group.calls.items()
            if n < len(records) and not (call.has_old_code and "error" in records[n])
        }

        failed = [] if footer else _find_failed_calls(group, result, len(records))
        if failed or (footer and result["verdict"] not in ("ok", "runtime_error")):
            explanation = self._retry(lambda: self._client.explain(task_id))
            reason = self.deliverer.escape(f"{explanation} (Task {task_id}.)")
            if not failed:
                print_notice(f"Prints may be missing. {reason}")
            for call in failed:
                call.future.task = task_id
                call.future.fail(TaskFailed(reason))

        self._measure(group, result, records, has_died=footer is None)
        ran = self._drop_outdated(group, ran)
        self.deliverer.deliver(ran, task_id)
        settled = {*ran, *failed}
        self._release(group, [call for call in group.calls.values() if call not in settled])

    def _drop_outdated(
        self, group: _Group, ran: dict[PickledCall, wire.CallRecord]
    ) -> dict[PickledCall, wire.CallRecord]:
        """Return the calls' outcomes, except for calls that must run again with a newer copy of the
        caller's files.
        """
        newer = self._retry(lambda: self._refresher.find_outdated(ran))
        if newer:
            replacements = {call.template: template for call, template in newer.items()}
            with self._changed:  # unsent calls would miss the same files
                for call in (*self._grouper.list_calls(), *group.calls.values()):
                    call.template = replacements.get(call.template, call.template)
        for call in newer:
            call.has_run_again = True
        return {call: record for call, record in ran.items() if call not in newer}

    def _measure(
        self,
        group: _Group,
        result: Mapping[str, Any],
        records: list[wire.CallRecord],
        *,
        has_died: bool,
    ) -> None:
        name = next(iter(group.calls.values())).name
        wall = result["wall_time"] or 0.0
        with self._changed:
            self._last_progress_at = _read_clock()
            if has_died and result["verdict"]:
                self._grouper.forget(name)
            elif records:  # calls that run redundantly report no duration
                seconds = sum(record.get("seconds", wall / len(records)) for record in records)
                self._grouper.record(name, len(records), seconds, wall - seconds)

    def _release(self, group: _Group, unrun: list[PickledCall]) -> None:
        with self._changed:
            if self.error is None:
                self._groups.remove(group)
                for call in reversed(unrun):
                    call.has_old_code = False
                    self._grouper.add(call, is_retry=True)
                self._form_groups()
            self._changed.notify_all()


def _find_failed_calls(
    group: _Group, result: Mapping[str, Any], finished: int
) -> list[PickledCall]:
    """Return the calls to blame for a task whose worker died after ``finished`` calls."""
    if result["verdict"] is None:
        is_expected = group.is_withdrawn or group.is_attached
        return [] if is_expected else list(group.calls.values())
    # Earlier calls of the group have used part of the task's limits, so this call is not blamed for
    # exceeding them. It is sent again.
    is_unfair = finished > 0 and result["verdict"] not in ("ok", "runtime_error")
    call = group.calls.get(finished)
    return [] if call is None or is_unfair or call.has_old_code else [call]


def _log_initializer_error(traceback: str) -> BrokenExecutor:
    """Log as the standard executors do, and return the error for all futures."""
    logging.getLogger("concurrent.futures").critical("Exception in initializer:\n%s", traceback)
    error = BrokenExecutor("The initializer of a worker failed, so the executor is not usable.")
    error.__cause__ = RemoteTraceback(traceback)
    return error
