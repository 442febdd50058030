"""The web page on which a teacher uploads packages and watches their verification.

The response is streamed as the work proceeds. The work has its own thread, so it is finished even if the
browser goes away.
"""

from __future__ import annotations

import dataclasses
import queue
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any

import msgspec
from flask import Blueprint, Response, render_template, request, stream_template
from werkzeug.datastructures import FileStorage

from accord.apps.problems.authoring.gradescope import AutograderOptions, apply_options
from accord.apps.problems.authoring.local_client import make_local_client
from accord.apps.problems.authoring.reader import read_in_sandbox
from accord.apps.problems.authoring.services import bind_to_courses, push_package
from accord.apps.problems.authoring.trials import Trial
from accord.apps.problems.courses.services import (
    caller_teaches_course,
    get_editable_course,
    visible_courses,
)
from accord.apps.problems.forms import read_number
from accord.client import AccordClientError, Client, NotFound, Problem
from accord.client import Invalid as ClientInvalid
from accord.config import Settings
from accord.core.lifecycle.admission import check_path
from accord.core.model.errors import AccordError, Invalid
from accord.core.model.ids import validate_name
from accord.core.model.user import Role
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.fairness import run_in_thread
from accord.system import logs

MAX_PACKAGES = 50
_KEEPALIVE_SECONDS = 10.0

_log = logs.get_logger("upload")
blueprint = Blueprint("upload", __name__, url_prefix="/upload-problem")


class UploadEvent(msgspec.Struct, frozen=True):
    """Something to show: ``kind`` is start, note, result, error or keepalive."""

    kind: str
    text: str = ""
    trials: Sequence[Trial] = ()
    problem: Problem | None = None
    """The stored problem, in a ``result`` event. None if the verification failed."""


@blueprint.get("")
def form() -> str:
    """Show the upload form."""
    current_caller().require_role(Role.TEACHER)
    return _render_form(None)


def _render_form(error: str | None) -> str:
    return render_template(
        "upload.html",
        courses=[c for c in visible_courses() if caller_teaches_course(c)],
        max_bytes=current_services().settings.gateway.max_body_bytes,
        given=request.values,
        error=error,
    )


@blueprint.post("")
def upload() -> Response | tuple[str, int]:
    """Verify and store packages, one after the other."""
    who = current_caller()
    services = current_services()
    who.require_role(Role.TEACHER)

    course = request.form.get("course", "")
    try:
        files = _name_packages(request.files.getlist("packages"), request.form.get("name", ""))
        points = read_number("points")
        if course:
            get_editable_course(course)
    except AccordError as error:
        return _render_form(error.message), STATUS_BY_CODE.get(error.code, 500)

    events: queue.Queue[UploadEvent | None] = queue.Queue()
    with ExitStack() as stack:
        stack.callback(events.put, None)
        stack.enter_context(services.acquire_request_slot(who.user))
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="accord-upload-")))

        # Copy the uploaded files, because they are closed when the request ends.
        for name, file in files.items():
            run_in_thread(partial(file.save, directory / name))

        options = AutograderOptions(
            points=points,
            solution=_save_solution(Path(tempfile.mkdtemp(dir=directory))),
            base_image=request.form.get("base_image", "").strip() or None,
            network="network" in request.form or None,
            allow_single_user="allow_single_user" in request.form or None,
        )
        push = partial(
            _push,
            make_local_client(),
            services.settings,
            events.put,
            course,
            options,
            force="force" in request.form,
            accepts_unisolated="accepts_unisolated" in request.form,
        )
        # pop_all hands the request slot and the directory to the thread, which outlives this request.
        arguments = (push, [directory / name for name in files], events.put, stack.pop_all())
        threading.Thread(target=_push_all, args=arguments, name="upload", daemon=True).start()

    page = stream_template("upload_result.html", events=_follow(events), course=course)
    return Response(page)


def _save_solution(directory: Path) -> Path | None:
    """Save the file that was posted as an autograder's solution, under its own name. Raises Invalid."""
    file = request.files.get("solution")
    if file is None or not file.filename:
        return None
    name = file.filename.rpartition("/")[2]
    check_path(name, "solution")
    run_in_thread(partial(file.save, directory / name))
    return directory / name


def _name_packages(files: Sequence[FileStorage], name: str) -> dict[str, FileStorage]:
    """Return the files by the name of their problem. Raises Invalid."""
    chosen = [file for file in files if file.filename]
    if not 1 <= len(chosen) <= MAX_PACKAGES:
        raise Invalid(f"Choose 1 to {MAX_PACKAGES} zip files.")
    stems = [name.strip() or PurePosixPath(file.filename or "").stem for file in chosen]
    if len(set(stems)) < len(stems):
        raise Invalid("These packages would have the same name. Upload them one by one.")
    return {
        validate_name(stem, f"The problem's name, now {stem[:100]!r},"): file
        for stem, file in zip(stems, chosen, strict=True)
    }


def _follow(events: queue.Queue[UploadEvent | None]) -> Iterator[UploadEvent]:
    while True:
        try:
            event = events.get(timeout=_KEEPALIVE_SECONDS)
        except queue.Empty:
            event = UploadEvent("keepalive")
        if event is None:
            return
        yield event


def _push_all(
    push: Callable[[Path], None],
    archives: Sequence[Path],
    emit: Callable[[UploadEvent], None],
    resources: ExitStack,
) -> None:
    with resources:
        for archive in archives:
            emit(UploadEvent("start", archive.name))
            try:
                push(archive)
            except (AccordError, AccordClientError) as error:
                emit(UploadEvent("error", error.message))
            except Exception:  # noqa: BLE001  # nothing above this thread would report it
                _log.exception("A package could not be pushed", extra={"action": "upload_failed"})
                emit(UploadEvent("error", "The upload failed. The log of the gateway says where."))


def _push(
    client: Client,
    settings: Settings,
    emit: Callable[[UploadEvent], None],
    course: str,
    options: AutograderOptions,
    archive: Path,
    *,
    force: bool,
    accepts_unisolated: bool,
) -> None:
    """Verify and store one package under the name of its file."""

    def report(text: str) -> None:
        emit(UploadEvent("note", text))

    directory = Path(tempfile.mkdtemp(dir=archive.parent))
    try:
        # The task that reads the package sees its hidden test cases, and could replace them.
        client = bind_to_courses(client, archive.name, {"courses": [course]} if course else None)
        with archive.open("rb") as file:
            package = apply_options(read_in_sandbox(client, file, directory, settings), options)
        if accepts_unisolated:
            package = dataclasses.replace(package, accepts_unisolated=True)
        for note in package.notes:
            report(note)
        audience = _audience_with(client, archive.name, course) if course else None
        if audience is None and "audience" in package.problem:
            report(f"accord.yaml shows the problem to {package.problem['audience']!r}")
        problem, trials = push_package(
            client, archive.name, package, audience, force=force, report=report
        )
    finally:
        run_in_thread(partial(shutil.rmtree, directory))
    emit(UploadEvent("result", archive.name, trials, problem))


def _audience_with(client: Client, problem: str, course: str) -> dict[str, object]:
    """Return the setting for who may see the problem, with a course added to its current value."""
    current: dict[str, Any] = {}
    with suppress(NotFound, ClientInvalid):
        current = client.problem(problem).raw.get("audience") or {}
    return {**current, "courses": [course]}
