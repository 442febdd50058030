"""The RPC stub that this app's views use to call the judicator."""

from __future__ import annotations

from accord.apps.oidc.interface import SERVICE, OwnTokenCalls, SignInCalls
from accord.core.model.user import Accounts
from accord.gateway.http.auth import current_services
from accord.ports.calls import Channel
from accord.rpc.codec import load_service

load_service(SERVICE)  # at import, so that no request waits for it and no two threads race


def oidc_client() -> OidcStub:
    """Return a stub with the restrictions of the current request's caller."""
    return OidcStub(current_services().judicator.channel)


class OidcStub(SignInCalls, OwnTokenCalls):
    """Passes each call to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def begin_sign_in(self, secret: str, redirect_uri: str) -> str:
        return self._channel.call(SignInCalls.begin_sign_in, secret, redirect_uri)

    def finish_sign_in(self, secret: str, redirect_uri: str, code: str, login_hash: str) -> None:
        self._channel.call(SignInCalls.finish_sign_in, secret, redirect_uri, code, login_hash)

    def list_own_tokens(self, login_hash: str) -> Accounts:
        return self._channel.call(OwnTokenCalls.list_own_tokens, login_hash)

    def create_own_token(self, login_hash: str, token_hash: str, note: str, days: int) -> None:
        self._channel.call(OwnTokenCalls.create_own_token, login_hash, token_hash, note, days)
