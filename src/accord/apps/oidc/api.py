"""The HTTP API with which ``accord user login`` and ``accord user logout`` read and revoke their token."""

from __future__ import annotations

from flask import Response

from accord.core.model.errors import Unauthenticated
from accord.core.model.user import Role, Token, hash_token
from accord.gateway.api.documents import ApiDocument, OptionalTime
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import current_caller, current_services, request_secret
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

api = api_blueprint("own_token", "Tokens", f"{API_PREFIX}/token")


class TokenOut(ApiDocument):
    """A token, without its secret."""

    SOURCES = (Token,)

    id: str
    user: str
    role: Role
    expires: OptionalTime


@api.get("", responses={200: TokenOut}, operation_id="get_token")
def show(query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Describe the token of this request."""
    return json_response(TokenOut.from_sources(_current_token()))


@api.delete("", responses={204: None}, operation_id="revoke_token")
def revoke(query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Revoke the token of this request."""
    current_services().judicator.revoke_token(_current_token().id)
    return Response(status=204)


def _current_token() -> Token:
    current_caller()
    token = current_services().lookup_token(hash_token(request_secret() or ""))
    if token is None:
        raise Unauthenticated
    return token
