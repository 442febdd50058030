"""Contents of any size by their SHA-256: uploaded ahead of the tasks that name them.

Where a body breaks off, what came stays for an hour: ``HEAD`` tells how much, and a ``PUT`` with
``Content-Range`` goes on. Nobody learns whether somebody else has the same bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from flask import Response, request
from pydantic import BaseModel, Field
from werkzeug.exceptions import BadRequest
from werkzeug.http import parse_content_range_header

from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.user import Role
from accord.gateway.api.files import BINARY, Download, send
from accord.gateway.api.responses import API, answer
from accord.gateway.http.auth import caller, gateway, recheck
from accord.gateway.http.errors import blueprint, error_response
from accord.gateway.http.parsing import NoQuery, open_body
from accord.ports.judicator import Judicator

OFFSET = "Upload-Offset"
"""The header that tells how many bytes of an unfinished upload are there."""
_PIECE = 1 << 20
_COMMITS = 10
"""Times that a judicator is asked to store an upload, a minute each: it may be large."""

api = blueprint("blobs", "Blobs", f"{API}/blobs")


class BlobPath(BaseModel):
    """The blob that is meant."""

    sha256: str = Field(
        pattern="^[0-9a-f]{64}$", description="Of its bytes, in lower-case hexadecimal digits."
    )


class BlobOut(BaseModel):
    """A blob, or the part of it that has arrived."""

    sha256: str
    size: int = Field(description="Bytes.")


_PUT: dict[str, Any] = {
    "requestBody": {
        "required": True,
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    },
    "parameters": [
        {
            "name": "Content-Range",
            "in": "header",
            "required": False,
            "description": "bytes FIRST-LAST/SIZE: the body is this part of the blob.",
            "schema": {"type": "string"},
        }
    ],
}


@api.get("/<sha256>", responses=BINARY)
def get(path: BlobPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Download a blob that you may name. HEAD tells its size, or what is there of an upload."""
    digest, who, judicator = Digest(path.sha256), caller(), gateway().judicator
    size = judicator.blob_size(digest, "" if who.admin else who.user)
    if size is None:
        response = error_response(404, NotFound.code, "You have no such blob. Upload it by PUT.")
        response.headers[OFFSET] = str(judicator.upload_size(_name(who.user, digest)))
        return response
    return send(
        Download(
            name=digest,
            size=size,
            tag=digest,
            read=lambda start, size: judicator.read_blob(digest, start, size),
        )
    )


@api.put("/<sha256>", responses={201: BlobOut, 202: BlobOut}, openapi_extensions=_PUT)
def put(path: BlobPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Upload a blob, or with Content-Range a part of it: 202 until all of it is there.

    Name it by {"sha256": …} in a task then. One that no task names is kept for a day.
    """
    who, services = caller(), gateway()
    who.need(Role.SUBMITTER)
    digest = Digest(path.sha256)
    start, stop, size = _range()
    with services.hold(who.user), open_body(request, services.clock) as read:
        upload = _BlobUpload(services.judicator, who.user, digest)
        end = upload.write(read, start, recheck())
        if stop is not None and end != stop:
            raise Invalid(
                f"The body has {end - start} bytes, and Content-Range says {stop - start}.",
                field="Content-Range",
            )
        if size is not None and end < size:
            response = answer(BlobOut(sha256=digest, size=end), 202)
            response.headers[OFFSET] = str(end)
            return response
        return answer(BlobOut(sha256=digest, size=upload.commit()), 201)


def _range() -> tuple[int, int | None, int | None]:
    """Return where the body begins and ends in the blob, and the blob's size; None: unknown."""
    given = request.headers.get("Content-Range")
    if given is None:
        return 0, None, None
    found = parse_content_range_header(given)
    if found is None or found.start is None or found.length is None:
        raise Invalid(
            "Write Content-Range as bytes FIRST-LAST/SIZE, such as bytes 1000-4999/5000.",
            field="Content-Range",
        )
    return found.start, found.stop, found.length


def _name(user: UserName, digest: Digest) -> str:
    """Under which the judicator has a user's upload; others' of the same blob are apart."""
    return f"user/{user}/{digest}"


class _BlobUpload:
    """One blob on its way to a judicator. Several requests may send the same at once: where one has
    finished it, the others find it there.
    """

    def __init__(self, judicator: Judicator, user: UserName, digest: Digest) -> None:
        self._judicator = judicator
        self._user = user
        self._digest = digest
        self._name = _name(user, digest)

    def write(self, read: Callable[[], bytes], start: int, check: Callable[[], None]) -> int:
        """Write a body; returns where it ends in the blob. ``check`` is called at each piece."""
        if start:
            self._judicator.upload_size(self._name)  # which also finds the judicator that has it
        at = start
        for piece in _pieces(read):
            check()
            try:
                self._judicator.write_blob(self._name, at, piece)
            except Invalid:
                if self._size() is None:
                    raise
            at += len(piece)
        return at

    def commit(self) -> int:
        """Make it a blob; returns its size. Raises Invalid where the bytes are others."""
        for attempt in range(1, _COMMITS + 1):
            try:
                return self._judicator.commit_blob(self._name, self._user, self._digest)[1]
            except (NotFound, Unavailable) as error:
                size = self._size()
                if size is not None:
                    return size
                if attempt == _COMMITS or isinstance(error, NotFound):
                    raise
        raise Unavailable

    def _size(self) -> int | None:
        return self._judicator.blob_size(self._digest, self._user)


def _pieces(read: Callable[[], bytes]) -> Iterator[bytes]:
    """Yield a body in pieces of 1 MiB, an empty one as an empty piece. What came before it broke off is among
    them; then BadRequest is raised.
    """
    piece = bytearray()
    try:
        while found := read():
            piece += found
            if len(piece) >= _PIECE:
                yield bytes(piece[:_PIECE])
                del piece[:_PIECE]
    except (BadRequest, OSError) as error:
        yield bytes(piece)
        raise BadRequest("The body broke off. HEAD tells from where to go on.") from error
    yield bytes(piece)
