"""The exact bytes of a task, always as a download: a program's output must not run in this site's origin."""

from __future__ import annotations

import tempfile
import zipfile
from collections.abc import Callable, Iterator
from functools import partial
from typing import IO
from urllib.parse import quote

import msgspec
from flask import Response, request
from flask_openapi3.types import ResponseDict
from pydantic import BaseModel, Field
from werkzeug.datastructures import ContentRange
from werkzeug.exceptions import RequestedRangeNotSatisfiable

from accord.core.lifecycle.status import done
from accord.core.model.errors import NotDone, NotFound, TooLarge
from accord.core.model.replica import Replica
from accord.core.model.result import Content, StepResult
from accord.core.model.task import Task
from accord.gateway.api.responses import API, FileOut, answer, file_out, pack_of, read_content
from accord.gateway.api.tasks import TaskPath, read
from accord.gateway.http.auth import caller, gateway
from accord.gateway.http.errors import blueprint
from accord.gateway.http.fairness import apart
from accord.gateway.http.parsing import Parameters

_PIECE = 256 * 1024
_ZIP_TIME = (1980, 1, 1, 0, 0, 0)
"""Archives made here carry no time, so that equal sources make equal archives."""
_STREAMS = ("stdout", "stderr", "compile_stdout", "compile_stderr")

api = blueprint("files", "Files", f"{API}/tasks")

BINARY: ResponseDict = {
    200: {
        "description": "The exact bytes.",
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    },
    206: {
        "description": "The range that was asked for.",
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    },
    304: {"description": "As the caller has it."},
}


class FilePath(TaskPath):
    """A file of a task."""

    name: str = Field(
        description="source, source/PATH, data, stdin, expected, cases/N/stdin, cases/N/expected, "
        "stdout, stderr, compile_stdout, compile_stderr or outputs/PATH"
    )


class FileQuery(Parameters):
    """Of which run."""

    replica: int | None = Field(
        default=None, ge=0, description="A replica's number; else that of the task's result."
    )


class FilesOut(BaseModel):
    """The files of a task."""

    items: list[FileOut]


class Download(msgspec.Struct, frozen=True, kw_only=True):
    """Something to download."""

    name: str
    size: int
    tag: str
    read: Callable[[int, int], bytes]
    """At most so many bytes from there; empty at the end."""
    media: str = "application/octet-stream"
    close: Callable[[], None] | None = None
    """To be called when it is sent, or was not wanted."""


@api.get("/<task_id>/files", responses={200: FilesOut})
def listing(path: TaskPath, query: FileQuery) -> Response:
    """List a task's files."""
    task = read(path.task_id).task
    found = files_of(task, query.replica)
    return answer(FilesOut(items=[file_out(task, name, found[name]) for name in found]))


@api.get("/<task_id>/files/<path:name>", responses=BINARY)
def download(path: FilePath, query: FileQuery) -> Response:
    """Download a file, whole or a range of it."""
    task = read(path.task_id).task
    return send(_piece(task, path.name, query.replica))


def files_of(task: Task, number: int | None) -> dict[str, Content]:
    """Return the files of a task by name. Raises NotFound where there is no such replica."""
    spec = task.spec
    found: dict[str, Content] = {}
    if spec.source and spec.source.zip:
        found["source"] = spec.source.zip
    if spec.source:
        found.update({f"source/{path}": c for path, c in sorted(spec.source.files.items())})
    if spec.data:
        found["data"] = spec.data
    if spec.execute.stdin:
        found["stdin"] = spec.execute.stdin
    if spec.expected and spec.expected.text:
        found["expected"] = spec.expected.text
    for place, case in enumerate(spec.cases, start=1):
        given = {"stdin": case.stdin, "expected": case.expected}
        found.update({f"cases/{place}/{name}": c for name, c in given.items() if c})
    replica = _replica(task, number)
    if replica and replica.result:
        found.update(_step_contents("", replica.result.execute))
        found.update(_step_contents("compile_", replica.result.compile))
        kept = replica.result.kept
        found.update({f"outputs/{path}": kept[path] for path in sorted(kept)})
    return found


def _replica(task: Task, number: int | None) -> Replica | None:
    if number is None:
        number = task.canonical
    if number is None:
        return None
    replica = task.replica(number)
    if replica is None:
        raise NotFound(
            "The task has no replica with this number. The task's document lists its replicas."
        )
    return replica


def _step_contents(prefix: str, step: StepResult | None) -> dict[str, Content]:
    if step is None:
        return {}
    return {f"{prefix}stdout": step.stdout, f"{prefix}stderr": step.stderr}


def _piece(task: Task, name: str, number: int | None) -> Download:
    found = files_of(task, number)
    content = found.get(name)
    if content is not None:
        return _stored(name, content, task)
    if (given := _of_many_cases(task, name)) is not None:
        return given
    if name == "source" and task.spec.source and task.spec.source.files:
        return _packed({n: c for n, c in found.items() if n.startswith("source/")})
    if name in _STREAMS and not done(task):
        raise NotDone(f"{name} is available when the task is done. Follow its events until then.")
    if name in _STREAMS and number is None and task.canonical is None:
        raise NotFound(
            "The task has no result. Add ?replica=NUMBER to get the output of a replica."
        )
    raise NotFound("The task has no such file. Its files are listed at …/files.")


def _stored(name: str, content: Content, task: Task) -> Download:
    judicator = gateway().judicator
    source = task.spec.source
    packed = name == "data" or (name == "source" and source is not None and source.zip)
    return Download(
        name=name.rpartition("/")[2] + (".zip" if packed else ""),
        size=content.size,
        tag=content.digest,
        read=lambda start, size: read_content(judicator, content, start, size),
        media="application/zip" if packed else "application/octet-stream",
    )


def _of_many_cases(task: Task, name: str) -> Download | None:
    """Return ``cases/N/stdin`` or ``cases/N/expected`` of cases that lie apart. There may be thousands, so no
    list has them.
    """
    parts = name.split("/")
    pack = pack_of(task.spec, gateway().judicator) if parts[0] == "cases" else None
    if pack is None or len(parts) != 3 or not parts[1].isdecimal():
        return None
    case = next(iter(pack.tests.cases[int(parts[1]) - 1 : int(parts[1])]), None)
    content = {"stdin": case.stdin, "expected": case.expected}.get(parts[2]) if case else None
    if content is None:
        return None
    found = pack
    return Download(
        name=parts[2],
        size=content.size,
        tag=content.digest,
        read=lambda start, size: found.part(content, start, size),
    )


def _packed(files: dict[str, Content]) -> Download:
    """Return the files of a source as a zip made on the fly, in a temporary file. Raises TooLarge: many names
    may stand for the same large file.
    """
    most = gateway().settings.gateway.largest_body
    if sum(content.size for content in files.values()) > most:
        raise TooLarge(
            f"The files have more than {most} bytes together. Download them one by one: …/files lists them."
        )
    judicator = gateway().judicator
    with gateway().hold(caller().user) as place:
        file = place.enter_context(tempfile.TemporaryFile())  # noqa: SIM115  # the place closes it
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, content in files.items():
                entry = zipfile.ZipInfo(name.removeprefix("source/"), _ZIP_TIME)
                entry.compress_type = zipfile.ZIP_DEFLATED
                entry.external_attr = 0o644 << 16
                with archive.open(entry, "w") as target:
                    for piece in pieces(lambda s, n, c=content: read_content(judicator, c, s, n)):  # type: ignore[misc]  # the default binds the loop's value
                        apart(partial(target.write, piece))
        tag = "-".join(sorted(c.digest[:12] for c in files.values()))[:200]
        return Download(
            name="source.zip",
            size=file.seek(0, 2),
            tag=tag,
            read=_reader(file),
            media="application/zip",
            close=place.pop_all().close,  # the file, and the place of the request
        )


def _reader(file: IO[bytes]) -> Callable[[int, int], bytes]:
    def read_at(start: int, size: int) -> bytes:
        file.seek(start)
        return file.read(size)

    return read_at


def pieces(
    read_at: Callable[[int, int], bytes], start: int = 0, size: int | None = None
) -> Iterator[bytes]:
    """Yield the bytes of ``read_at`` from ``start``, at most ``size``, piece by piece."""
    end = None if size is None else start + size
    while end is None or start < end:
        piece = read_at(start, _PIECE if end is None else min(_PIECE, end - start))
        if not piece:
            return
        start += len(piece)
        yield piece


def send(piece: Download) -> Response:
    """Answer with a file: whole, a range of it, or "not modified"."""
    try:
        response = _sent(piece)
    except (RequestedRangeNotSatisfiable, NotFound):
        if piece.close:
            piece.close()
        raise
    if piece.close:
        response.call_on_close(piece.close)
    return response


def _sent(piece: Download) -> Response:
    if request.if_none_match.contains(piece.tag):
        return Response(status=304, headers={"ETag": f'"{piece.tag}"'})
    bounds = _range(piece)
    start, end = bounds or (0, piece.size)
    if start < end:
        piece.read(start, 1)  # what is gone is told before the answer has begun
    body = pieces(piece.read, start, end - start)
    response = Response(body, 206 if bounds else 200, content_type=piece.media)
    if bounds:
        response.content_range = ContentRange("bytes", start, end, piece.size)
    response.content_length = end - start
    response.set_etag(piece.tag)
    response.headers["Accept-Ranges"] = "bytes"
    response.headers["Content-Disposition"] = f"attachment; filename*=UTF-8''{quote(piece.name)}"
    response.headers["Content-Security-Policy"] = "sandbox; default-src 'none'"
    return response


def _range(piece: Download) -> tuple[int, int] | None:
    """Return the one range that is asked for, as start and end; None for the whole file.

    Several ranges are answered with the whole, as RFC 9110 allows. Raises 416.
    """
    wanted = request.range
    fresh = request.if_range is None or request.if_range.etag in {None, piece.tag}
    if wanted is None or wanted.units != "bytes" or len(wanted.ranges) != 1 or not fresh:
        return None
    begin = wanted.ranges[0][0]
    if piece.size and begin < -piece.size:
        return 0, piece.size  # the last so many bytes are all that there are
    found = wanted.range_for_length(piece.size)
    if found is None:
        raise RequestedRangeNotSatisfiable(piece.size)
    return found
