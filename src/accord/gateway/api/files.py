"""The API for a task's files.

Files are always sent as attachments, so that a program's output cannot run in this site's origin.
"""

from __future__ import annotations

import tempfile
import zipfile
from collections.abc import Callable, Iterator
from functools import partial
from typing import IO
from urllib.parse import quote

import msgspec
from flask import Response, request, stream_with_context
from flask_openapi3.types import ResponseDict
from pydantic import BaseModel, Field
from werkzeug.datastructures import ContentRange
from werkzeug.exceptions import RequestedRangeNotSatisfiable

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.lifecycle.status import is_done
from accord.core.model.errors import AccordError, NotDone, NotFound, TooLarge
from accord.core.model.replica import Replica
from accord.core.model.result import Content, StepResult
from accord.core.model.task import Task
from accord.core.model.units import format_size
from accord.gateway.api.responses import (
    API_PREFIX,
    FileOut,
    file_out,
    has_only_live_output,
    json_response,
    load_case_pack,
    read_content,
)
from accord.gateway.api.tasks import TaskPath, get_task
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.fairness import run_in_thread, yield_to_others
from accord.gateway.http.parsing import QueryModel
from accord.ports.judicator import TaskUpdates
from accord.system.zip_stream import stream_zip

_CHUNK_BYTES = 256 * 1024
_ZIP_TIMESTAMP = (1980, 1, 1, 0, 0, 0)
"""The timestamp of all zip entries. It is fixed, so that equal sources produce identical archives."""
_STREAM_NAMES = ("stdout", "stderr", "compile_stdout", "compile_stderr")

api = api_blueprint("files", "Files", f"{API_PREFIX}/tasks")

BINARY_RESPONSES: ResponseDict = {
    200: {
        "description": "The exact bytes.",
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    },
    206: {
        "description": "The requested range.",
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    },
    304: {"description": "Not modified."},
}


class FilePath(TaskPath):
    """A file of a task."""

    name: str = Field(
        description="source, source/PATH, data, stdin, expected, cases/N/stdin, cases/N/expected, "
        "stdout, stderr, compile_stdout, compile_stderr, outputs/PATH, or outputs for a zip file of all"
    )


class FileQuery(QueryModel):
    """Selects the replica whose files are read."""

    replica: int | None = Field(
        default=None,
        ge=0,
        description="A replica's number. By default the replica that produced the task's result.",
    )


class FilesOut(BaseModel):
    """The files of a task."""

    items: list[FileOut]


class Download(msgspec.Struct, frozen=True, kw_only=True):
    """A file to send in a response."""

    name: str
    size: int
    etag: str
    read: Callable[[int, int], bytes]
    """``read(offset, size)`` returns up to ``size`` bytes, and b"" at the end."""
    media_type: str = "application/octet-stream"
    close: Callable[[], None] | None = None
    """Called after the file was sent, or if it will not be."""


@api.get("/<task_id>/files", responses={200: FilesOut}, operation_id="list_files")
def list_files(path: TaskPath, query: FileQuery) -> Response:
    """List a task's files."""
    task = get_task(path.task_id).task
    files = files_of(task, query.replica)
    return json_response(FilesOut(items=[file_out(task, name, files[name]) for name in files]))


@api.get("/<task_id>/files/<path:name>", responses=BINARY_RESPONSES, operation_id="download_file")
def download_file(path: FilePath, query: FileQuery) -> Response:
    """Download a file, or a byte range of it."""
    task = get_task(path.task_id).task
    if path.name == "outputs":
        return _stream_outputs(files_of(task, query.replica))
    if path.name in _STREAM_NAMES and query.replica is None and has_only_live_output(task):
        return _stream_live_output(task, path.name)
    return download_response(_find_download(task, path.name, query.replica))


def _stream_live_output(task: Task, name: str) -> Response:
    """Respond with all that a task without a result has sent of a stream."""
    follow = partial(current_services().judicator.follow, task.id)

    def read(updates: TaskUpdates) -> Iterator[bytes]:
        while data := b"".join(chunk.data for chunk in updates.chunks if chunk.stream == name):
            yield data
            updates = follow(updates.cursor, 0.0)

    response = Response(read(follow("", 0.0)), content_type="application/octet-stream")
    response.headers["Content-Disposition"] = f"attachment; filename={name}"
    return response


def _stream_outputs(files: dict[str, Content]) -> Response:
    """Respond with a zip file of the output files. It is streamed, because thousands take a while."""
    services = current_services()
    outputs = {name: content for name, content in files.items() if name.startswith("outputs/")}
    if not outputs:
        raise NotFound("The task has no output files. Name them in its outputs.")

    def read(content: Content) -> Iterator[bytes]:
        yield_to_others()
        return iter_chunks(partial(read_content, services.judicator, content), 0, content.size)

    entries = ((name.removeprefix("outputs/"), read(content)) for name, content in outputs.items())
    slot = services.acquire_request_slot(current_caller().user)
    body = stream_with_context(stream_zip(entries, compress=False))
    response = Response(body, content_type="application/zip")
    response.headers["Content-Disposition"] = "attachment; filename=outputs.zip"
    response.call_on_close(slot.close)
    return response


def files_of(task: Task, replica_number: int | None) -> dict[str, Content]:
    """Return a task's files by name. Raises NotFound if there is no such replica."""
    spec = unpack_inline_cases(task.spec)
    files: dict[str, Content] = {}
    if spec.source and spec.source.zip:
        files["source"] = spec.source.zip
    if spec.source:
        files.update({f"source/{path}": c for path, c in sorted(spec.source.files.items())})

    if spec.data:
        files["data"] = spec.data
    if spec.execute.stdin:
        files["stdin"] = spec.execute.stdin
    if spec.expected and spec.expected.text:
        files["expected"] = spec.expected.text
    for case_number, case in enumerate(spec.cases, start=1):
        case_files = {"stdin": case.stdin, "expected": case.expected}
        files.update({f"cases/{case_number}/{name}": c for name, c in case_files.items() if c})

    replica = _select_replica(task, replica_number)
    if replica and replica.result:
        files.update(_step_contents("", replica.result.execute))
        files.update(_step_contents("compile_", replica.result.compile))
        output_files = replica.result.output_files
        files.update({f"outputs/{path}": output_files[path] for path in sorted(output_files)})
    return files


def _select_replica(task: Task, number: int | None) -> Replica | None:
    if number is None:
        number = task.canonical
    if number is None:
        return None
    replica = task.replica(number)
    if replica is None:
        raise NotFound("The task has no replica with this number. See the task's replicas field.")
    return replica


def _step_contents(prefix: str, step: StepResult | None) -> dict[str, Content]:
    if step is None:
        return {}
    return {f"{prefix}stdout": step.stdout, f"{prefix}stderr": step.stderr}


def _find_download(task: Task, name: str, replica_number: int | None) -> Download:
    files = files_of(task, replica_number)
    content = files.get(name)
    if content is not None:
        return _content_download(name, content, task)
    if (case_file := _case_pack_download(task, name)) is not None:
        return case_file
    if name == "source" and task.spec.source and task.spec.source.files:
        return _zip_download({n: c for n, c in files.items() if n.startswith("source/")})
    if name in _STREAM_NAMES and not is_done(task):
        raise NotDone(f"{name} is available when the task is done. Follow its events until then.")
    has_results = any(replica.result for replica in task.replicas)
    if name in _STREAM_NAMES and replica_number is None and task.canonical is None and has_results:
        raise NotFound(
            "The task has no result. Add ?replica=NUMBER to get the output of a replica."
        )
    raise NotFound("The task has no such file. Its files are listed at …/files.")


def _content_download(name: str, content: Content, task: Task) -> Download:
    judicator = current_services().judicator
    source = task.spec.source
    is_zip = name == "data" or (name == "source" and source is not None and source.zip)
    return Download(
        name=name.rpartition("/")[2] + (".zip" if is_zip else ""),
        size=content.size,
        etag=content.digest,
        read=lambda start, size: read_content(judicator, content, start, size),
        media_type="application/zip" if is_zip else "application/octet-stream",
    )


def _case_pack_download(task: Task, name: str) -> Download | None:
    """Return ``cases/N/stdin`` or ``cases/N/expected`` from the blob that bundles the task's test cases.

    The result is None if there is no such blob or file.

    The task's list of files omits these files, because there may be thousands.
    """
    parts = name.split("/")
    pack = load_case_pack(task.spec, current_services().judicator) if parts[0] == "cases" else None
    if pack is None or len(parts) != 3 or not parts[1].isdecimal():
        return None
    case = next(iter(pack.tests.cases[int(parts[1]) - 1 : int(parts[1])]), None)
    content = {"stdin": case.stdin, "expected": case.expected}.get(parts[2]) if case else None
    if content is None:
        return None
    case_pack = pack
    return Download(
        name=parts[2],
        size=content.size,
        etag=content.digest,
        read=lambda start, size: case_pack.read_range(content, start, size),
    )


def _zip_download(files: dict[str, Content]) -> Download:
    """Zip source files into a temporary file.

    Raises TooLarge if their total size exceeds the body size limit. That is possible because many names
    can refer to the same large blob.
    """
    max_bytes = current_services().settings.gateway.max_body_bytes
    if sum(content.size for content in files.values()) > max_bytes:
        raise TooLarge(
            f"The files exceed {format_size(max_bytes)} in total. Download them one by "
            "one: …/files lists them."
        )

    judicator = current_services().judicator
    with current_services().acquire_request_slot(current_caller().user) as stack:
        file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115  # the stack closes it
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, content in files.items():
                entry = zipfile.ZipInfo(name.removeprefix("source/"), _ZIP_TIMESTAMP)
                entry.compress_type = zipfile.ZIP_DEFLATED
                entry.external_attr = 0o644 << 16
                with archive.open(entry, "w") as target:
                    for chunk in iter_chunks(partial(read_content, judicator, content)):
                        run_in_thread(partial(target.write, chunk))

        etag = "-".join(sorted(c.digest[:12] for c in files.values()))[:200]
        return Download(
            name="source.zip",
            size=file.seek(0, 2),
            etag=etag,
            read=_make_read_at(file),
            media_type="application/zip",
            close=stack.pop_all().close,  # closes the file and releases the request slot
        )


def _make_read_at(file: IO[bytes]) -> Callable[[int, int], bytes]:
    def read_at(start: int, size: int) -> bytes:
        file.seek(start)
        return file.read(size)

    return read_at


def iter_chunks(
    read_at: Callable[[int, int], bytes], start: int = 0, size: int | None = None
) -> Iterator[bytes]:
    """Yield chunks from ``read_at``, beginning at ``start``, up to ``size`` bytes in total."""
    end = None if size is None else start + size
    while end is None or start < end:
        chunk = read_at(start, _CHUNK_BYTES if end is None else min(_CHUNK_BYTES, end - start))
        if not chunk:
            return
        start += len(chunk)
        yield chunk


def download_response(file: Download) -> Response:
    """Respond with the whole file, the requested range, or 304 Not Modified."""
    try:
        response = _build_response(file)
    except (RequestedRangeNotSatisfiable, AccordError):
        if file.close:
            file.close()
        raise
    if file.close:
        response.call_on_close(file.close)
    return response


def _build_response(file: Download) -> Response:
    if request.if_none_match.contains(file.etag):
        return Response(status=304, headers={"ETag": f'"{file.etag}"'})
    bounds = _requested_range(file)
    start, end = bounds or (0, file.size)
    if start < end:
        file.read(start, 1)  # a deleted or damaged blob must fail before the response starts
    body = iter_chunks(file.read, start, end - start)
    response = Response(body, 206 if bounds else 200, content_type=file.media_type)
    if bounds:
        response.content_range = ContentRange("bytes", start, end, file.size)
    response.content_length = end - start
    response.set_etag(file.etag)
    response.headers["Accept-Ranges"] = "bytes"
    response.headers["Content-Disposition"] = f"attachment; filename*=UTF-8''{quote(file.name)}"
    response.headers["Content-Security-Policy"] = "sandbox; default-src 'none'"
    return response


def _requested_range(file: Download) -> tuple[int, int] | None:
    """Return the requested range as ``(start, end)``, or None for the whole file.

    A request for several ranges gets the whole file, as RFC 9110 allows. Raises
    RequestedRangeNotSatisfiable.
    """
    range_header = request.range
    etag_matches = request.if_range is None or request.if_range.etag in {None, file.etag}
    if (
        range_header is None
        or range_header.units != "bytes"
        or len(range_header.ranges) != 1
        or not etag_matches
    ):
        return None
    begin = range_header.ranges[0][0]
    if file.size and begin < -file.size:
        return 0, file.size  # the suffix is longer than the file
    bounds = range_header.range_for_length(file.size)
    if bounds is None:
        raise RequestedRangeNotSatisfiable(file.size)
    return bounds
