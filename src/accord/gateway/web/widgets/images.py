"""Display output files as images.

Output files are untrusted. A file is served as an image only if its magic bytes identify an inert raster
format, and then with exactly that media type, ``nosniff`` and a sandbox policy. SVG can contain scripts
and links, so it remains a download.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec
from flask import Blueprint, Response

from accord.core.lifecycle.status import result_of
from accord.core.model.errors import NotFound
from accord.core.model.result import Content
from accord.core.model.task import Task
from accord.gateway.api.files import Download, download_response
from accord.gateway.api.responses import read_content, read_prefix
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_services

MAX_IMAGES_PER_PAGE = 12
"""The most output images that a page shows. The rest appear only in the file list."""
MAX_IMAGE_BYTES = 32 << 20
_MEDIA_TYPE_BY_SIGNATURE = {
    b"\x89PNG\r\n\x1a\n": "image/png",
    b"\xff\xd8\xff": "image/jpeg",
    b"GIF87a": "image/gif",
    b"GIF89a": "image/gif",
}
_MAX_SIGNATURE_BYTES = 8
_IMAGE_SUFFIXES = (".png", ".jpg", ".jpeg", ".gif")

blueprint = Blueprint("images", __name__)


class OutputImage(msgspec.Struct, frozen=True, kw_only=True):
    """An output file that is an image."""

    task: str
    path: str
    """The path that the program wrote."""


def sniff_image_type(head: bytes) -> str | None:
    r"""Return the media type for a file's first bytes, or None if it is not a supported image.

    >>> sniff_image_type(b"\x89PNG\r\n\x1a\n..."), sniff_image_type(b"<svg onload=alert(1)>")
    ('image/png', None)
    """
    return next(
        (
            media_type
            for signature, media_type in _MEDIA_TYPE_BY_SIGNATURE.items()
            if head.startswith(signature)
        ),
        None,
    )


def list_images(task: Task) -> list[OutputImage]:
    """Return a task's output images, sorted by path. Files that only have an image suffix are skipped."""
    images: list[OutputImage] = []
    for path, content in _candidates(task):
        if _image_type_of(content) is not None:
            images.append(OutputImage(task=task.id, path=path))
        if len(images) == MAX_IMAGES_PER_PAGE:
            break
    return images


def _candidates(task: Task) -> Iterator[tuple[str, Content]]:
    """Yield at most twice as many files as are shown, because each one must be read."""
    with_suffix = [
        item
        for item in sorted(_output_files(task).items())
        if item[0].lower().endswith(_IMAGE_SUFFIXES)
    ]
    yield from with_suffix[: 2 * MAX_IMAGES_PER_PAGE]


def _output_files(task: Task) -> Mapping[str, Content]:
    result = result_of(task)
    return result.output_files if result else {}


def _image_type_of(content: Content) -> str | None:
    if content.size > MAX_IMAGE_BYTES:
        return None
    return sniff_image_type(
        read_prefix(current_services().judicator, content, _MAX_SIGNATURE_BYTES) or b""
    )


@blueprint.get("/tasks/<task_id>/images/<path:name>")
def image(task_id: str, name: str) -> Response:
    """Serve an output file as an image. Raises NotFound if it is not one."""
    content = _output_files(get_task(task_id).task).get(name)
    media_type = _image_type_of(content) if content else None
    if content is None or media_type is None:
        raise NotFound("The task has no such image. The task page lists its files.")
    return download_response(_make_download(name, content, media_type))


def _make_download(name: str, content: Content, media_type: str) -> Download:
    judicator = current_services().judicator
    return Download(
        name=name.rpartition("/")[2],
        size=content.size,
        etag=content.digest,
        read=lambda start, size: read_content(judicator, content, start, size),
        media_type=media_type,
    )
