"""The blob API: content of any size, addressed by SHA-256 and uploaded before the tasks that use it.

An interrupted upload is kept for an hour. ``HEAD`` reports how much has arrived, and a ``PUT`` with
``Content-Range`` resumes it. Responses never reveal whether another user has the same content.

The gateway passes the bytes on to a judicator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Annotated, Any

from flask import Response, request
from pydantic import BaseModel, ConfigDict, Field
from werkzeug.exceptions import BadRequest
from werkzeug.http import parse_content_range_header

from accord.core.model.blob_groups import MAX_GROUP_BLOBS, MAX_LOOKUP_BLOBS, check_group_size
from accord.core.model.errors import Corrupt, Invalid, NotFound, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import Content, inline_content
from accord.core.model.user import MAX_EVICTABLE_IDS, Role
from accord.gateway.api.files import BINARY_RESPONSES, Download, download_response
from accord.gateway.api.intake.contents import decode_base64
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import current_caller, current_services, make_token_check
from accord.gateway.http.errors import api_blueprint, error_response
from accord.gateway.http.parsing import NoQuery, open_body
from accord.ports.judicator import Judicator

UPLOAD_OFFSET_HEADER = "Upload-Offset"
"""The response header that reports how many bytes of an unfinished upload have arrived."""
_CHUNK_BYTES = 1 << 20
_READ_BYTES = 256 << 10
_MAX_COMMIT_ATTEMPTS = 10
"""How often storing an uploaded blob is attempted. Each attempt lasts up to a minute, and a large
blob may need longer.
"""

_Sha256 = Annotated[str, Field(pattern="^[0-9a-f]{64}$")]

api = api_blueprint("blobs", "Blobs", f"{API_PREFIX}/blobs")


class BlobPath(BaseModel):
    """Identifies a blob."""

    sha256: str = Field(
        pattern="^[0-9a-f]{64}$",
        description="The SHA-256 of the content, in lowercase hexadecimal.",
    )


class BlobOut(BaseModel):
    """A blob, or the part of it that has arrived."""

    sha256: str
    size: int = Field(description="The size in bytes.")


class UploadQuery(NoQuery):
    """How long an upload is needed."""

    temporary: bool = Field(
        default=False,
        description="For uploads and lookups: the blob may be deleted as soon as its tasks have expired.",
    )


class ReleasedBlobs(BaseModel):
    """Uploads that you will not use in further tasks."""

    model_config = ConfigDict(extra="forbid")

    sha256: list[_Sha256] = Field(max_length=MAX_EVICTABLE_IDS, description="Their digests.")


class WantedBlobs(BaseModel):
    """Blobs that you are about to use."""

    model_config = ConfigDict(extra="forbid")

    sha256: list[_Sha256] = Field(max_length=MAX_LOOKUP_BLOBS, description="Their digests.")


class MissingBlobs(BaseModel):
    """The blobs that you must upload."""

    missing: list[str] = Field(description="Their digests.")


class SmallBlobs(BaseModel):
    """Small blobs to upload together."""

    model_config = ConfigDict(extra="forbid")

    base64: list[str] = Field(
        max_length=MAX_GROUP_BLOBS, description="Their contents, of at most 1 MiB in total."
    )


class StoredBlobs(BaseModel):
    """The blobs of an upload."""

    items: list[BlobOut] = Field(description="In the order of the request.")


_PUT_OPENAPI: dict[str, Any] = {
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


@api.get("/<sha256>", responses=BINARY_RESPONSES, operation_id="get_blob")
def get(path: BlobPath, query: UploadQuery) -> Response:
    """Download a blob that you have access to.

    HEAD returns its size, or the offset of an unfinished upload.
    """
    digest = Digest(path.sha256)
    caller = current_caller()
    judicator = current_services().judicator

    if request.method == "HEAD" and not query.temporary:  # it takes the place of an upload
        if caller.admin:
            judicator.allow_blob(digest, caller.user)
        size = judicator.find_blobs([digest], caller.user, keep=True).get(digest)
    elif caller.admin:
        size = judicator.blob_size(digest)
    else:
        size = judicator.blob_size_for(digest, caller.user)

    if size is not None:
        read = partial(judicator.read_blob, digest)
        try:
            # This read raises Corrupt for a truncated blob, even for one whose size is now 0.
            read(0, 1)
            return download_response(Download(name=digest, size=size, etag=digest, read=read))
        except Corrupt:
            if request.method != "HEAD":  # HEAD only asks whether an upload is needed
                raise

    response = error_response(404, NotFound.code, "You have no such blob. Upload it by PUT.")
    response.headers[UPLOAD_OFFSET_HEADER] = str(
        judicator.upload_size(_upload_name(caller.user, digest))
    )
    return response


@api.put(
    "/<sha256>",
    responses={201: BlobOut, 202: BlobOut},
    openapi_extensions=_PUT_OPENAPI,
    operation_id="put_blob",
)
def put(path: BlobPath, query: UploadQuery) -> Response:
    """Upload a blob, or a part of it with Content-Range. Returns 202 until the blob is complete.

    Tasks can then refer to it as {"sha256": …}. It is kept for a day, and while a task uses it.
    """
    caller = current_caller()
    services = current_services()
    caller.require_role(Role.SUBMITTER)
    digest = Digest(path.sha256)
    start, stop, size = _parse_content_range()

    with (
        services.acquire_request_slot(caller.user),
        open_body(request, services.clock, _READ_BYTES) as read,
    ):
        upload = BlobUpload(services.judicator, caller.user, digest)
        end = upload.write(read, start, make_token_check())
        if stop is not None and end != stop:
            raise Invalid(
                f"The body has {end - start} bytes, and Content-Range says {stop - start}.",
                field="Content-Range",
            )

        if size is not None and end < size:
            response = json_response(BlobOut(sha256=digest, size=end), 202)
            response.headers[UPLOAD_OFFSET_HEADER] = str(end)
            return response

        blob = upload.commit()
        if not query.temporary:
            services.judicator.find_blobs([digest], caller.user, keep=True)
        return json_response(BlobOut(sha256=digest, size=blob.size), 201)


@api.post("/find", responses={200: MissingBlobs}, operation_id="find_blobs")
def find(body: WantedBlobs, query: UploadQuery) -> Response:
    """Return which of up to 1,000 blobs you have not uploaded. The others are kept as if you just had."""
    caller = current_caller()
    caller.require_role(Role.SUBMITTER)
    services = current_services()
    digests = [*map(Digest, dict.fromkeys(body.sha256))]

    with services.acquire_request_slot(caller.user):
        sizes = services.judicator.find_blobs(digests, caller.user, keep=not query.temporary)
    return json_response(MissingBlobs(missing=[d for d in digests if d not in sizes]))


@api.post("/upload", responses={201: StoredBlobs}, operation_id="upload_blobs")
def upload_all(body: SmallBlobs, query: UploadQuery) -> Response:
    """Upload up to 256 small blobs with one request. Each is kept as after a PUT."""
    caller = current_caller()
    caller.require_role(Role.SUBMITTER)
    services = current_services()
    blobs = [decode_base64(text, f"base64.{index}") for index, text in enumerate(body.base64)]
    check_group_size(len(blobs), sum(map(len, blobs)))
    contents = [*map(inline_content, blobs)]

    with services.acquire_request_slot(caller.user):
        services.judicator.put_blobs(blobs, caller.user)
        if not query.temporary:
            services.judicator.find_blobs([c.digest for c in contents], caller.user, keep=True)
    items = [BlobOut(sha256=content.digest, size=content.size) for content in contents]
    return json_response(StoredBlobs(items=items), 201)


@api.post("/release", responses={204: None}, operation_id="release_uploads")
def release(body: ReleasedBlobs, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Give up the rest of your uploads' day. They stay for as long as something references them."""
    caller = current_caller()
    caller.require_role(Role.SUBMITTER)
    current_services().judicator.release_uploads(caller.user, body.sha256)
    return Response(status=204)


def _parse_content_range() -> tuple[int, int | None, int | None]:
    """Return the body's start and end offsets in the blob, and the blob's size. None means unknown."""
    header = request.headers.get("Content-Range")
    if header is None:
        return 0, None, None
    content_range = parse_content_range_header(header)
    if content_range is None or content_range.start is None or content_range.length is None:
        raise Invalid(
            "Write Content-Range as bytes FIRST-LAST/SIZE, such as bytes 1000-4999/5000.",
            field="Content-Range",
        )
    return content_range.start, content_range.stop, content_range.length


def _upload_name(user: UserName, digest: str) -> str:
    """Return the judicator's name for an upload. It includes the user, so users never share an upload."""
    return f"user/{user}/{digest}"


class BlobUpload:
    """Uploads one blob to a judicator.

    Several requests may upload the same blob at once. When one completes it, the others succeed too.
    If the digest is not known in advance, pass None and a random ``name``.
    """

    def __init__(
        self, judicator: Judicator, user: UserName, digest: Digest | None, name: str = ""
    ) -> None:
        self._judicator = judicator
        self._user = user
        self._digest = digest
        self._name = _upload_name(user, digest or name)

    def write(self, read: Callable[[], bytes], start: int, check_token: Callable[[], None]) -> int:
        """Write a body at offset ``start``, and return the end offset. Calls ``check_token`` for each
        chunk.
        """
        if start:
            # This call also directs the following writes to the judicator that has the partial
            # upload.
            self._judicator.upload_size(self._name)
        offset = start
        for chunk in _iter_chunks(read):
            check_token()
            try:
                self._judicator.write_blob(self._name, offset, chunk)
            except Invalid:
                # Not an error if a concurrent request has completed the blob.
                if self._stored_size() is None:
                    raise
            offset += len(chunk)
        return offset

    def commit(self) -> Content:
        """Store the upload as a blob and return it. Raises Invalid if the digest does not match."""
        for attempt in range(1, _MAX_COMMIT_ATTEMPTS + 1):
            try:
                digest, committed = self._judicator.commit_blob(
                    self._name, self._user, self._digest or ""
                )
                return Content(digest=digest, size=committed)
            except (NotFound, Unavailable) as error:
                size = self._stored_size()
                if self._digest and size is not None:
                    return Content(digest=self._digest, size=size)
                if attempt == _MAX_COMMIT_ATTEMPTS or isinstance(error, NotFound):
                    raise
        raise Unavailable

    def _stored_size(self) -> int | None:
        return self._judicator.blob_size_for(self._digest, self._user) if self._digest else None


def _iter_chunks(read: Callable[[], bytes]) -> Iterator[bytes]:
    """Yield a body in chunks of 1 MiB; an empty body gives one empty chunk.

    If the connection breaks, yields what has arrived and then raises BadRequest.
    """
    buffer = bytearray()
    try:
        while data := read():
            buffer += data
            if len(buffer) >= _CHUNK_BYTES:
                yield bytes(memoryview(buffer)[:_CHUNK_BYTES])
                del buffer[:_CHUNK_BYTES]
    except (BadRequest, OSError) as error:
        yield bytes(buffer)
        raise BadRequest(
            "The upload was interrupted. Send HEAD to get the offset from which to resume."
        ) from error
    yield bytes(buffer)
