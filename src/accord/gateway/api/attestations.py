"""The routes for a task's attestation and for the public key that verifies it."""

from __future__ import annotations

from typing import Any

from flask import Response
from flask_openapi3.types import ResponseDict

from accord.core.lifecycle.attestation import PAYLOAD_TYPE
from accord.core.model.user import Role
from accord.gateway.api.responses import API_PREFIX
from accord.gateway.api.tasks import TaskPath, get_task
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

PEM_MEDIA_TYPE = "application/x-pem-file"

api = api_blueprint("attestations", "Attestations", API_PREFIX)

_BASE64_SCHEMA: dict[str, Any] = {"type": "string", "contentEncoding": "base64"}
_SIGNATURE_SCHEMA: dict[str, Any] = {
    "type": "object",
    "required": ["sig"],
    "properties": {
        "keyid": {"type": "string", "description": "The SHA-256 of the raw public key; a hint."},
        "sig": {**_BASE64_SCHEMA, "description": "The Ed25519 signature."},
    },
}
_ENVELOPE_SCHEMA: dict[str, Any] = {
    "type": "object",
    "required": ["payload", "payloadType", "signatures"],
    "properties": {
        "payload": {**_BASE64_SCHEMA, "description": "The statement, in JSON."},
        "payloadType": {"type": "string", "enum": [PAYLOAD_TYPE]},
        "signatures": {"type": "array", "items": _SIGNATURE_SCHEMA},
    },
}
_ATTESTATION_RESPONSES: ResponseDict = {
    200: {
        "description": "The attestation, a DSSE envelope.",
        "content": {"application/json": {"schema": _ENVELOPE_SCHEMA}},
    },
}
_KEY_RESPONSES: ResponseDict = {
    200: {
        "description": "The Ed25519 public key, a PEM-encoded SubjectPublicKeyInfo.",
        "content": {PEM_MEDIA_TYPE: {"schema": {"type": "string"}}},
    },
}


@api.get(
    "/tasks/<task_id>/attestation", responses=_ATTESTATION_RESPONSES, operation_id="get_attestation"
)
def get_attestation(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects parameters
    """Get a signed attestation of a task's result. 409 if the task is not done or has no result."""
    task_id = get_task(path.task_id).task.id
    envelope = current_services().judicator.attestation(task_id)
    return _attachment(envelope, "application/json", f"{task_id}.attestation.json")


@api.get("/key", responses=_KEY_RESPONSES, operation_id="get_public_key")
def get_public_key(query: NoQuery) -> Response:  # noqa: ARG001  # rejects parameters
    """Get the public key that verifies attestations. It changes with 'accord rotate-key'."""
    current_caller().require_role(Role.READER)
    return _attachment(current_services().judicator.public_key(), PEM_MEDIA_TYPE, "cluster.pem")


def _attachment(body: bytes, media_type: str, filename: str) -> Response:
    response = Response(body, content_type=media_type)
    response.headers["Content-Disposition"] = f'attachment; filename="{filename}"'
    return response
