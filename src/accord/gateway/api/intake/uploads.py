"""Reads a task's document and files from a request."""

from __future__ import annotations

import posixpath
from contextlib import closing
from typing import Any

from flask import Request, current_app
from werkzeug.datastructures import FileStorage, MultiDict
from werkzeug.exceptions import BadRequest

from accord.core.model.errors import Invalid, TooLarge
from accord.core.model.ids import UserName
from accord.core.model.units import format_size
from accord.gateway.api.intake.contents import FilePart, PendingBlobs, ThreadSharing, looks_like_zip
from accord.gateway.api.intake.uploaded_cases import UploadedCases
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.fairness import run_in_thread, yield_to_others
from accord.gateway.http.parsing import MAX_DOCUMENT_BYTES, parse_json

UPLOADED_CASES_KEY = "accord.uploaded_cases"
_MAX_IDEMPOTENCY_KEY_CHARS = 200
_FILE_PART_NAMES = frozenset({"task", "source", "data", "stdin"})
_MAX_FIELD_DEPTH = 9
"""The maximum number of dots in a form field's name. No real field is nested this deeply."""
_LIST_FIELDS = frozenset({"args", "outputs"})
_PAIR_SEPARATORS = {"env": "=", "label": ":"}
_ZIP_TYPES = frozenset({"application/zip", "application/x-zip-compressed"})


def read_submission(request: Request) -> tuple[object, bool]:
    """Return the submitted document with its file parts inserted, and whether it came from form fields.

    Form fields give every value as a string. Raises BadRequest or Invalid.
    """
    if request.mimetype != "multipart/form-data":
        return request.get_json(), False
    for name in request.files:
        if name not in _FILE_PART_NAMES or len(request.files.getlist(name)) > 1:
            choices = ", ".join(sorted(_FILE_PART_NAMES))
            raise Invalid(f"Unknown or repeated file part. There are: {choices}.", field=name)
    document, from_form_fields = _read_multipart_document(request)
    if not isinstance(document, dict):
        return document, from_form_fields
    for name in _FILE_PART_NAMES & request.files.keys() - {"task"}:
        if document.get(name) is not None:
            raise Invalid(f"{name} came twice: as a field and as a file. Send it once.", field=name)
        document[name] = file_to_field_value(request.files[name], name)
    return document, from_form_fields


def idempotency_key_openapi(effect: str) -> dict[str, Any]:
    """Describe the Idempotency-Key header for OpenAPI. ``effect`` says what a repeated request does."""
    return {
        "name": "Idempotency-Key",
        "in": "header",
        "required": False,
        "description": f"Repeating the request with the same key {effect}, again with 201.",
        "schema": {"type": "string", "minLength": 1, "maxLength": 200},
    }


def idempotency_key(request: Request) -> str | None:
    """Return the Idempotency-Key header, or None. Raises Invalid if it is malformed."""
    key = request.headers.get("Idempotency-Key")
    if key is not None and not (
        0 < len(key) <= _MAX_IDEMPOTENCY_KEY_CHARS and key.isascii() and key.isprintable()
    ):
        raise Invalid(
            f"Idempotency-Key must be 1 to {_MAX_IDEMPOTENCY_KEY_CHARS} printable ASCII characters.",
            field="Idempotency-Key",
        )
    return key


def _read_multipart_document(request: Request) -> tuple[object, bool]:
    text: str | bytes | None = request.form.get("task")
    if text is None and "task" in request.files:
        text = _read_task_part(request.files["task"])
    fields = [name for name in request.form if name != "task"]
    if text is None:
        return form_to_document(request.form), True
    if fields:
        raise Invalid(
            "Give either a part 'task' with all in JSON, or form fields, not both.", field=fields[0]
        )
    return parse_json(text.encode() if isinstance(text, str) else text), False


def _read_task_part(part: FileStorage) -> bytes:
    """Read a document sent as a file part. Raises TooLarge above the limit for documents, not that for
    files.
    """
    with closing(part):  # a large one is a file on disk
        text: bytes = part.read(MAX_DOCUMENT_BYTES + 1)
    if len(text) > MAX_DOCUMENT_BYTES:
        raise TooLarge(
            f"The part task can have at most {format_size(MAX_DOCUMENT_BYTES)}. "
            "Send large files as parts of their own.",
            field="task",
        )
    return text


def form_to_document(form: MultiDict[str, str]) -> dict[str, Any]:
    """Convert form fields such as ``limits.wall=2``, ``args=a`` and ``label=key:value`` to a document.

    Raises Invalid.
    """
    document: dict[str, Any] = {}
    for name, values in form.lists():
        if not name:  # Werkzeug gives None for a part without a name
            raise Invalid("A part of the form has no name. Give it one.", field="")
        if name in _PAIR_SEPARATORS:
            document["labels" if name == "label" else name] = _parse_pairs(name, values)
        elif name in _LIST_FIELDS:
            document[name] = values
        elif len(values) > 1:
            raise Invalid("This field appears twice. Send it once.", field=name)
        else:
            _set_dotted_field(document, name, values[0])
    return document


def _parse_pairs(name: str, values: list[str]) -> dict[str, str]:
    separator = _PAIR_SEPARATORS[name]
    pairs = [value.partition(separator) for value in values]
    if not all(matched_separator for _, matched_separator, _ in pairs):
        raise Invalid(f"Write {name} as NAME{separator}VALUE.", field=name)
    return {key: value for key, _, value in pairs}


def _set_dotted_field(document: dict[str, Any], name: str, value: str) -> None:
    path = name.split(".", _MAX_FIELD_DEPTH)
    parent = document
    for part in path[:-1]:
        parent = parent.setdefault(part, {})
        if not isinstance(parent, dict):
            raise Invalid("This field contradicts another one.", field=name)
    parent[path[-1]] = value


def file_to_field_value(file: FileStorage, name: str) -> object:
    """Return an uploaded file as the value of the field ``name``. A source is checked for being a zip."""
    part = FilePart(file.stream, read_upload_path(file))
    return {"zip": part} if name == "source" and _is_zip(file) else part


def read_upload_path(file: FileStorage) -> str:
    """Return an upload's relative path, or its last part if it leads outside the working directory."""
    path = posixpath.normpath(file.filename) if file.filename else ""
    return posixpath.basename(path) if path.startswith(("/", "../")) else path


def _is_zip(part: FileStorage) -> bool:
    is_declared_zip = part.mimetype in _ZIP_TYPES or (part.filename or "").lower().endswith(".zip")
    return is_declared_zip or looks_like_zip(part.stream)


def parse_cases_json(text: bytes) -> object:
    """Parse the blob of a task's test cases. Raises Invalid, because the request itself is well-formed."""
    try:
        return parse_json(text)
    except BadRequest as error:
        raise Invalid(
            f"The blob of cases is invalid. {error.description}", field="cases"
        ) from error


def current_uploaded_cases() -> UploadedCases:
    uploaded_cases: UploadedCases = current_app.extensions[UPLOADED_CASES_KEY]
    return uploaded_cases


def new_pending_blobs(user: UserName) -> PendingBlobs:
    """Create the blob queue for tasks that the caller submits on behalf of ``user``."""
    services = current_services()
    caller = current_caller()
    sharing = ThreadSharing(yield_to_others, run_in_thread)
    return PendingBlobs(
        services.judicator, services.ids, user, sharing, admin=caller.admin, sender=caller.user
    )
