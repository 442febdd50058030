"""The API of certificates: what a cluster signs of a task, and the key to check it by."""

from __future__ import annotations

from typing import Any

from flask import Response
from flask_openapi3.types import ResponseDict

from accord.core.lifecycle.certificate import to_pem
from accord.core.model.user import Role
from accord.gateway.api.responses import API_PREFIX
from accord.gateway.api.tasks import TaskPath, get_task
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

PEM = "application/x-pem-file"

api = api_blueprint("certificates", "Certificates", API_PREFIX)

_BASE64: dict[str, Any] = {"type": "string", "contentEncoding": "base64"}
_CERTIFICATE: ResponseDict = {
    200: {
        "description": "The certificate. Keep its exact bytes: another spelling is refused.",
        "content": {
            "application/json": {
                "schema": {
                    "type": "object",
                    "required": ["key", "signature", "statement"],
                    "properties": {
                        "key": {**_BASE64, "description": "The raw Ed25519 public key."},
                        "signature": {**_BASE64, "description": "Of the statement's bytes."},
                        "statement": {"type": "object"},
                    },
                }
            }
        },
    },
}
_KEY: ResponseDict = {
    200: {
        "description": "The key as PEM, a SubjectPublicKeyInfo.",
        "content": {PEM: {"schema": {"type": "string"}}},
    },
}


@api.get("/tasks/<task_id>/certificate", responses=_CERTIFICATE)
def certificate(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Certify the result of a task: 409 while it is open, and where it ended without one."""
    id_ = get_task(path.task_id).task.id
    data = current_services().judicator.certificate(id_)
    return _download(data, "application/json", f"{id_}.certificate.json")


@api.get("/key", responses=_KEY)
def key(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Get the public key that certificates are checked by. It stays the same: fetch it once."""
    current_caller().require_role(Role.READER)
    text = to_pem(current_services().judicator.public_key())
    return _download(text.encode(), PEM, "cluster.pem")


def _download(data: bytes, media: str, name: str) -> Response:
    response = Response(data, content_type=media)
    response.headers["Content-Disposition"] = f'attachment; filename="{name}"'
    return response
