"""The endpoints of Judge0 1.14.0: its CE flavor at the root, and its Extra CE flavor under
``/extra``.

The two flavors have different languages and language IDs. Judge0's official client defaults to a
language that only Extra CE has. If it knows only a CE server, it sends such languages to Judge0's
public cloud. To prevent that, ``/judge0`` serves a combined flavor: CE plus the languages of Extra CE. The
root stays plain CE, because the client's test suite requires that CE lack those languages.
"""

from __future__ import annotations

import contextlib
from typing import Any

from flask import Blueprint, Response, abort, request

from accord.apps.compat.common import (
    installed_versions,
    require_authentication,
    wait_with_retries,
)
from accord.apps.compat.judge0 import submissions
from accord.apps.compat.judge0.languages import (
    ABSENT_SHARED_LANGUAGES,
    UNKNOWN_ALIAS_ID,
    find_language,
    get_language,
    language_name,
    list_languages,
)
from accord.apps.compat.judge0.outcomes import (
    DEFAULT_FIELDS,
    KIB,
    STATUS_DESCRIPTIONS,
    status_object,
)
from accord.apps.compat.judge0.results import ALL_FIELDS, UNLISTED_FIELDS, render_submission
from accord.apps.compat.judge0.submissions import API_NAME, SubmissionInvalid
from accord.core.model.errors import NotFound
from accord.core.model.ids import TaskId
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.task import Task
from accord.gateway.api.abandoned import cancel_unless_done
from accord.gateway.api.responses import plain_json_response
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import (
    current_caller,
    current_services,
    is_anonymous,
    is_token_required,
)
from accord.gateway.http.csrf import has_named_origin
from accord.ports.judicator import TaskView

_VERSION = "1.14.0"
_EXTRA_PREFIX = "/extra"
_COMBINED_PREFIX = "/judge0"
SUBMIT_PATHS = tuple(
    f"{prefix}/submissions{suffix}"
    for prefix in ("", _EXTRA_PREFIX, _COMBINED_PREFIX)
    for suffix in ("", "/", "/batch")
)
_MAX_BATCH_SIZE = 20
_NOT_UTF8_MESSAGE = (
    "some attributes for {} cannot be converted to UTF-8, use base64_encoded=true query parameter"
)

_flavor = Blueprint("ce", __name__)


def _is_extra() -> bool:
    return request.path.startswith(f"{_EXTRA_PREFIX}/")


def _error(message: str, status: int = 400) -> Response:
    return plain_json_response({"error": message}, status)


@_flavor.get("/about")
def about() -> Response:
    """Return the Judge0 version, from which clients derive language IDs."""
    version = f"{_VERSION}-extra" if _is_extra() else _VERSION
    info = {"version": version, "homepage": "", "source_code": "", "maintainer": "Accord"}
    return plain_json_response(info)


@_flavor.post("/authenticate")
@_flavor.post("/authorize")
def authenticate() -> Response:
    """Confirm that the token is valid."""
    return Response()


@_flavor.get("/statuses")
def statuses() -> Response:
    """List the statuses of submissions."""
    return plain_json_response([status_object(n + 1) for n in range(len(STATUS_DESCRIPTIONS))])


@_flavor.get("/languages", strict_slashes=False)
@_flavor.get("/languages/all")
def languages() -> Response:
    """List the flavor's languages that some executor has; the combined flavor also lists those that
    are not installed.
    """
    versions = installed_versions(API_NAME)
    is_combined = request.path.startswith(f"{_COMBINED_PREFIX}/")
    names = {
        id_: language_name(entry, versions)
        for entry in list_languages()
        if is_combined or entry.runner.language is None or entry.runner.list_versions(versions)
        for id_ in entry.list_ids(extra=_is_extra())
    }
    if is_combined:
        names[UNKNOWN_ALIAS_ID] = language_name(get_language(UNKNOWN_ALIAS_ID), versions)
        names |= {id_: f"{title} (missing)" for id_, title in ABSENT_SHARED_LANGUAGES.items()}
    archived = {"is_archived": False} if request.path.endswith("/all") else {}
    return plain_json_response([{"id": id_, "name": n, **archived} for id_, n in names.items()])


@_flavor.get("/languages/<int(signed=True):id_>")
def language(id_: int) -> Response:
    """Return one language."""
    if (entry := find_language(id_)) is None:
        return _error("Not Found", 404)
    commands = {"compile_cmd": entry.runner.compile, "run_cmd": entry.runner.run}
    return plain_json_response(
        {
            "id": id_,
            "name": language_name(entry, installed_versions(API_NAME)),
            "is_archived": False,
            "source_file": entry.runner.file or None,
            **{k: (v if isinstance(v, str) else " ".join(v)) or None for k, v in commands.items()},
        }
    )


@_flavor.get("/config_info")
def config_info() -> Response:
    """Return the limits. Judge0's client requires every field to be present."""
    settings = current_services().settings
    defaults = DEFAULT_EXECUTE_LIMITS
    caps = settings.caps

    disabled = (
        "enable_per_process_and_thread_memory_limit enable_per_process_and_thread_time_limit enable_network "
        "maintenance_mode redirect_stderr_to_stdout use_docs_as_homepage"
    )
    enabled = (
        "allow_enable_per_process_and_thread_memory_limit allow_enable_per_process_and_thread_time_limit "
        "enable_additional_files enable_batched_submissions enable_command_line_arguments "
        "enable_compiler_options enable_submission_delete enable_wait_result "
        "disable_implicit_base64_encoding"
    )
    zeroed = "callbacks_max_tries callbacks_timeout cpu_extra_time submission_cache_duration"

    return plain_json_response(
        {
            **dict.fromkeys(disabled.split(), False),
            **dict.fromkeys(enabled.split(), True),
            **dict.fromkeys(zeroed.split(), 0),
            "allow_enable_network": settings.policy.network_allowed,
            "allowed_languages_for_compile_options": [],
            "enable_callbacks": True,  # only the judicators know which URLs are allowed
            "cpu_time_limit": submissions.DEFAULT_CPU_SECONDS,
            "max_cpu_time_limit": caps.cpu,
            "max_cpu_extra_time": submissions.MAX_EXTRA_SECONDS,
            "wall_time_limit": submissions.DEFAULT_WALL_SECONDS,
            "max_wall_time_limit": caps.wall,
            "memory_limit": defaults.memory // KIB,
            "max_memory_limit": caps.memory // KIB,
            "stack_limit": submissions.MAX_STACK_KIB,
            "max_stack_limit": submissions.MAX_STACK_KIB,
            "max_processes_and_or_threads": defaults.processes,
            "max_max_processes_and_or_threads": caps.processes,
            "max_file_size": defaults.file // KIB,
            "max_max_file_size": caps.file // KIB,
            "max_extract_size": settings.sandbox.max_archive_bytes // KIB,
            "number_of_runs": 1,
            "max_number_of_runs": submissions.MAX_RUNS,
            "max_queue_size": 1_000_000,
            "max_submission_batch_size": _MAX_BATCH_SIZE,
        }
    )


# -- submissions -----------------------------------------------------------------------------


@_flavor.post("/submissions", strict_slashes=False)
def submit() -> Response:
    """Submit a program. With wait=true, respond when it has finished."""
    fields = _requested_fields()
    try:
        task = _submit_if_schedulable(_read_body())
    except SubmissionInvalid as error:
        return plain_json_response(error.errors, 422)
    if request.args.get("wait") != "true":
        return plain_json_response({"token": task.id}, 201)
    view = wait_with_retries(task)
    try:
        return plain_json_response(_render(view, fields), 201)
    except UnicodeDecodeError:
        message = _NOT_UTF8_MESSAGE.format("this submission")
        return plain_json_response({"error": message, "token": view.task.id}, 201)


def _submit_if_schedulable(body: object) -> Task:
    """Submit a program. Raises SubmissionInvalid, also if no executor or pool can run it."""
    task = submissions.submit(body)
    if reason := get_task(task.id).unschedulable:
        cancel_unless_done(task)
        raise SubmissionInvalid({"language_id": [reason]})
    return task


def _read_body() -> object:
    """Return the fields of a JSON or form body.

    A form that looks like JSON is read as JSON, because curl sends the form content type by
    default.
    """
    is_form = request.mimetype == "application/x-www-form-urlencoded"
    if is_form and not request.get_data().lstrip().startswith(b"{"):
        return request.form.to_dict()
    return request.get_json(force=True)


@_flavor.post("/submissions/batch")
def submit_batch() -> Response:
    """Submit several programs. A rejected one gets its errors in place of a token."""
    body = request.get_json(force=True)
    items = body.get("submissions") if isinstance(body, dict) else None
    items = items if isinstance(items, list) else []
    _check_batch_size(len(items))
    results: list[dict[str, Any]] = []
    for item in items:
        try:
            results.append({"token": _submit_if_schedulable(item).id})
        except SubmissionInvalid as error:
            results.append(error.errors)
    return plain_json_response(results, 201 if any("token" in item for item in results) else 422)


def _check_batch_size(size: int) -> None:
    if size > _MAX_BATCH_SIZE:
        abort(
            _error(
                f"number of submissions in a batch should be less than or equal to {_MAX_BATCH_SIZE}"
            )
        )
    if not size:
        abort(_error("there should be at least one submission in a batch"))


@_flavor.get("/submissions/batch")
def get_batch() -> Response:
    """Return several submissions, in the order of their tokens; null for an unknown one."""
    listed = request.headers.get("tokens") or request.args.get("tokens", "")
    tokens = [token for token in listed.strip().split(",") if token]
    fields = _requested_fields()
    _check_batch_size(len(tokens))
    results: list[dict[str, Any] | None] = [None] * len(tokens)
    try:
        for index, token in enumerate(tokens):
            with contextlib.suppress(NotFound):
                results[index] = _render(_get_submission(token), fields)
    except UnicodeDecodeError:
        return _error(_NOT_UTF8_MESSAGE.format("one or more submissions"))
    return plain_json_response({"submissions": results})


@_flavor.get("/submissions/<token>")
def get(token: str) -> Response:
    """Return a submission."""
    try:
        return plain_json_response(_render(_get_submission(token), _requested_fields()))
    except UnicodeDecodeError:
        return _error(_NOT_UTF8_MESSAGE.format("this submission"))


@_flavor.delete("/submissions/<token>")
def delete(token: str) -> Response:
    """Delete a finished submission, and return it in base64."""
    view = _get_submission(token)  # the middleware has checked the role
    if not view.status.done and not view.unschedulable:
        status = _render(view, ("status",))["status"]
        return _error(
            f"submission cannot be deleted because its status is {status['id']} ({status['description']})"
        )
    body = render_submission(view, _requested_fields(), in_base64=True)
    if view.unschedulable:
        cancel_unless_done(view.task)
    current_services().judicator.purge(view.task.id, current_caller().user)
    return plain_json_response(body)


def _get_submission(token: str) -> TaskView:
    """Return the task with this token. Raises NotFound.

    Without tokens, every caller is the administrator. Another site's page must not read that user's
    other tasks, or find submissions by a prefix of their IDs.
    """
    settings = current_services().settings.gateway
    if is_token_required(settings) or not has_named_origin(request, settings):
        return get_task(token)

    view = current_services().judicator.get(TaskId(token), 0.0)
    if view.task.labels.get("compat_api") != API_NAME:
        raise NotFound
    return view


def _requested_fields() -> tuple[str, ...]:
    fields = tuple(filter(None, request.args.get("fields", "").split(",")))
    if unknown := [name for name in fields if name not in (*ALL_FIELDS, *UNLISTED_FIELDS, "*")]:
        abort(_error(f"invalid fields: [{', '.join(unknown)}]"))
    return ALL_FIELDS if "*" in fields else fields or DEFAULT_FIELDS


def _render(view: TaskView, fields: tuple[str, ...]) -> dict[str, Any]:
    body = render_submission(view, fields, in_base64=request.args.get("base64_encoded") == "true")
    if view.unschedulable and view.task.user == current_caller().user:
        # The response reports a final status, so the task must not run later.
        cancel_unless_done(view.task)
    return body


blueprint = Blueprint(API_NAME, __name__)
blueprint.register_blueprint(_flavor)
blueprint.register_blueprint(_flavor, name="extra", url_prefix=_EXTRA_PREFIX)
blueprint.register_blueprint(_flavor, name="combined", url_prefix=_COMBINED_PREFIX)


@blueprint.before_request
def _authenticate() -> None:
    """Require a token, except for the languages, which Judge0's IDE reads without one."""
    view = (request.endpoint or "").rpartition(".")[2]
    if not (view in (languages.__name__, language.__name__) and is_anonymous()):
        require_authentication()


@blueprint.errorhandler(NotFound)
def _handle_not_found(error: NotFound) -> Response:
    return plain_json_response({"status": 404, "error": "Not Found", "detail": error.message}, 404)
