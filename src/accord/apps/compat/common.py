"""Helpers for the compatible APIs: submit tasks, wait for them, and read their outputs."""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import msgspec
from flask import g, request

from accord.apps.compat.runner import CSHARP_PROJECT
from accord.core.lifecycle.status import Reason, Status, reason_of, result_of, status_of
from accord.core.model.errors import TooLarge, Unschedulable
from accord.core.model.images import languages_in
from accord.core.model.languages import PRESETS
from accord.core.model.limits import MIB, MIN_LIMITS
from accord.core.model.result import EMPTY_CONTENT, Content, Verdict
from accord.core.model.serialization import encode
from accord.core.model.spec import Image
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.core.scheduling.executor import (
    ExecutorInfo,
    extract_version,
    own_executors,
    select_pool_executors,
    toolchain_language,
)
from accord.core.scheduling.matching import largest_memory_limit
from accord.core.scheduling.pools import SHARED
from accord.gateway.api.abandoned import (
    DISCONNECT_CHECK_SECONDS,
    cancel_unless_done,
    check_client_connected,
)
from accord.gateway.api.intake.uploads import idempotency_key, new_pending_blobs
from accord.gateway.api.languages import read_installations
from accord.gateway.api.responses import read_content
from accord.gateway.api.tasks import (
    MAX_WAIT_SECONDS,
    explain_task,
    parse_task,
    submit_once,
    submit_task,
)
from accord.gateway.http.auth import (
    acquire_upload_slot,
    current_caller,
    current_services,
    is_anonymous,
    trade_upload_slot,
)
from accord.gateway.http.deliveries import evict_after_delivery
from accord.gateway.http.middleware import report_isolation
from accord.ports.judicator import TaskView

MAX_OUTPUT_BYTES = 32 * MIB
"""The output limit of a program. A response can always hold this much."""
_MAX_RESPONSE_OUTPUT_BYTES = 2 * MAX_OUTPUT_BYTES
_MAX_POLLS_PER_SECOND = 100
"""The most checks per second that all waiting requests together make for disconnected clients.

Each check also costs a remote call.
"""
TASK_TTL_SECONDS = 3600.0
_MIN_FAILURES_TO_REPORT = 2
"""A request is reported as held once this many of its tasks have failed, each after its own retries."""
_FINAL_REASONS = (Reason.BAD_INPUT, Reason.KILLS_EXECUTORS)
"""A task that has failed for one of these would fail again."""

_waiting_requests: set[object] = set()
_image_probes: dict[tuple[str, str], list[tuple[str, str]]] = {}


def require_authentication() -> None:
    """Raise Unauthenticated for anonymous clients. Runs before any other request handling."""
    if request.method != "OPTIONS":  # a CORS preflight has no token, and runs no view
        current_caller()


def submit_compat_task(api_name: str, document: Mapping[str, Any], key: str | None = None) -> Task:
    """Submit a task as the caller. ``key`` is the idempotency key.

    The task runs in the environment that is configured for this API, if there is one.
    """
    return submit_task(current_caller(), _complete_submission(api_name, document), key)


def _complete_submission(api_name: str, document: Mapping[str, Any]) -> dict[str, Any]:
    current_caller().require_role(Role.SUBMITTER)
    if document.get("language") == "csharp" and find_image(api_name):
        # The language "csharp" requires Mono, but the image may have .NET instead.
        document = {**document, "language": None}
    elif _is_csharp_project(document) and "dotnet" in installed_versions(api_name):
        document = {**document, "language": "dotnet", "requires": {}}
    return {
        "ttl": TASK_TTL_SECONDS,
        "environment": current_services().settings.gateway.compat_environment(api_name),
        **document,
        "labels": {"compat_api": api_name, **document.get("labels", {})},
    }


def _is_csharp_project(document: Mapping[str, Any]) -> bool:
    return bool(document.get("compile", {}).get("command") == CSHARP_PROJECT.compile)


def run_compat_task(api_name: str, document: Mapping[str, Any]) -> Task:
    """Submit a task and return it once it is done. Raises the errors of ``wait_for_result``.

    A request with the Idempotency-Key of an earlier one waits for the earlier request's tasks
    instead of creating new ones. If the document has no memory limit, which is the default of the
    imitated services, a program that exceeds Accord's default runs again with as much memory as an
    executor offers. Reserving that much for every program would let only a few programs run at a time.

    The response must not refer to the task, which may be evicted after it.
    """
    task = _submit_and_wait(api_name, document)
    result = result_of(task)
    if result is None or "memory" in document["limits"]:
        return task
    if Verdict.MEMORY_LIMIT not in (result.verdict, *(case.verdict for case in result.cases)):
        return task
    available = largest_memory_limit(max((info.memory for info in executor_infos()), default=0))
    available -= task.spec.interactor.execute.limits.memory if task.spec.interactor else 0
    memory = min(current_services().settings.caps.memory, available)
    if memory <= task.spec.execute.limits.memory:
        return task
    limits = {**document["limits"], "memory": memory}
    return _submit_and_wait(api_name, {**document, "limits": limits})


def _submit_and_wait(api_name: str, document: Mapping[str, Any]) -> Task:
    new_task = parse_task(current_caller(), _complete_submission(api_name, document))
    if (request_key := idempotency_key(request)) is not None:  # one request may run several tasks
        key = hashlib.sha256(encode((request_key, new_task))).hexdigest()
        new_task = msgspec.structs.replace(new_task, key=key)
    task = _require_schedulable(_wait_with_retries(partial(submit_once, new_task)))
    evict_after_delivery(task)
    report_isolation(result_of(task))
    return task


def wait_for_result(task: Task) -> Task:
    """Return the finished task. Raises Unschedulable, and the errors of ``wait_with_retries``.

    An unschedulable task is cancelled, because the client has no way to fetch its result later.
    """
    return _require_schedulable(wait_with_retries(task))


def _require_schedulable(view: TaskView) -> Task:
    if view.unschedulable:
        cancel_unless_done(view.task)
        raise Unschedulable(view.unschedulable)
    return view.task


def wait_with_retries(task: Task) -> TaskView:
    """Wait until the task is done or unschedulable. It is retried after infrastructure failures.

    Raises GatewayTimeout once the client has disconnected, which cancels the task.
    """
    return _wait_with_retries(partial(current_services().judicator.get, task.id))


def _wait_with_retries(poll: Callable[[float], TaskView]) -> TaskView:
    """Call ``poll`` with the seconds of the first long poll, and go on polling its task."""
    failure_count = 0
    cause = ""
    with _waiting():
        while True:
            seconds = max(DISCONNECT_CHECK_SECONDS, len(_waiting_requests) / _MAX_POLLS_PER_SECOND)
            view = poll(min(seconds, MAX_WAIT_SECONDS))
            task = view.task
            if view.status is Status.FAILED and reason_of(task) not in _FINAL_REASONS:
                failure_count += 1
                cause = (
                    f"{failure_count} tasks of one request have failed. See: accord show {task.id}"
                )
                task = _retry(task)
            elif view.status.done or view.unschedulable:
                return view
            if failure_count >= _MIN_FAILURES_TO_REPORT:
                current_services().deliveries.report_held(task.user, cause)
            check_client_connected(task)
            poll = partial(current_services().judicator.get, task.id)


@contextmanager
def _waiting() -> Iterator[None]:
    """Count the current request as waiting, and let the user's next large request body be read."""
    trade_upload_slot()
    waiter = object()
    _waiting_requests.add(waiter)
    try:
        yield
    finally:
        _waiting_requests.remove(waiter)


def _retry(task: Task) -> Task:
    """Retry a task that has no result, or return its existing retry."""
    judicator = current_services().judicator
    if task.replayed_by is not None:
        return judicator.get(task.replayed_by).task
    return judicator.retry_task(task.id)


def executor_infos() -> list[ExecutorInfo]:
    """Return the descriptions of the executors in the caller's pool, except those that volunteers run.

    If it has none, those of all pools stand in, because it may be scaled up from zero.
    """
    judicator = current_services().judicator
    executors = own_executors(judicator.executors())
    if any(executor.is_dedicated for executor in executors):
        assignments = judicator.pool_assignments()
        pool = SHARED if is_anonymous() else assignments.find_pool(current_caller().user)
        executors = select_pool_executors(executors, pool) or executors
    return [executor.info for executor in executors]


def installed_versions(api_name: str) -> dict[str, list[str]]:
    """Return the version numbers of each language that an API can run, the default first.

    Raises NotFound if the caller lacks the API's environment.
    """
    if image := find_image(api_name):
        toolchains = _probe_image(api_name, image)
    else:
        installed = read_installations().toolchains
        toolchains = [(t.name, t.version) for t in installed if not t.is_named_variant]
        toolchains += [item for info in executor_infos() for item in info.languages.items()]
    versions: dict[str, list[str]] = {}
    for name, probe_output in sorted(toolchains, key=lambda item: "@" in item[0]):
        known = versions.setdefault(toolchain_language(name), [])
        if (version := extract_version(probe_output) or "0") not in known:
            known.append(version)
    return versions


def find_image(api_name: str) -> Image | None:
    """Return the image in which an API's programs run, if it has one. Raises NotFound."""
    name = current_services().settings.gateway.compat_environment(api_name)
    if not name or is_anonymous():  # each user has an environment of that name
        return None
    return new_pending_blobs(current_caller().user).environment(name).image


def _probe_image(api_name: str, image: Image) -> list[tuple[str, str]]:
    """Return each language of an image with the output of its version command.

    The first call runs those commands in a task.
    """
    key = (current_caller().user, image.manifest.digest)
    languages = languages_in(image)
    if key not in _image_probes:
        lines = (
            f'echo "$({shlex.join(PRESETS[name].probe)} 2>&1 | head -n 1)"' for name in languages
        )
        document = {"execute": {"command": "\n".join(lines) or "true"}}
        result = result_of(wait_for_result(submit_compat_task(api_name, document)))
        stdout = result.execute.stdout if result and result.execute else EMPTY_CONTENT
        outputs = (stdout.inline or b"").decode(errors="replace").splitlines()
        if len(outputs) != len(languages):
            return [(name, "") for name in languages]
        _image_probes[key] = list(zip(languages, outputs, strict=True))
    return _image_probes[key]


def build_limits(**limits: float | None) -> dict[str, float]:
    """Return the limits that are positive, each clamped to what the server allows."""
    lowest = msgspec.structs.asdict(MIN_LIMITS)
    highest = msgspec.structs.asdict(current_services().settings.caps)
    return {
        name: type(lowest[name])(max(lowest[name], min(value, highest[name])))
        for name, value in limits.items()
        if value is not None and value > 0
    }


def read_output(
    output: Content, start: int = 0, end: int | None = None, *, is_returned: bool = True
) -> bytes:
    """Return the bytes of an output, or a range of them. Raises NotFound if it was deleted.

    Raises TooLarge if the outputs read with ``is_returned`` are too large for one response, since
    they are all in memory at once.
    """
    end = output.size if end is None else end
    g.read = g.get("read", 0) + (end - start if is_returned else 0)
    if g.read > _MAX_RESPONSE_OUTPUT_BYTES:
        raise TooLarge(
            f"The outputs exceed {_MAX_RESPONSE_OUTPUT_BYTES >> 20} MiB in total. Download them "
            "from the page of the task."
        )
    if output.inline is None:
        acquire_upload_slot()
    judicator = current_services().judicator
    return b"".join(
        read_content(judicator, output, offset, min(MIB, end - offset))
        for offset in range(start, end, MIB)
    )


def read_output_text(output: Content) -> str:
    """Return an output as a string, replacing invalid UTF-8."""
    return read_output(output).decode("utf-8", "replace")


def explain_missing_result(task: Task) -> str:
    """Return why a task has no result; empty if it has one."""
    return "" if result_of(task) else explain_task(TaskView(task=task, status=status_of(task)))
