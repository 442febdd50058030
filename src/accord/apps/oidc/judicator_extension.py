"""What OpenID Connect and users' own tokens add to the judicator."""

from __future__ import annotations

from accord.apps.oidc.own_tokens import OwnTokenHandler
from accord.apps.sign_in.settings import OidcSettings
from accord.config import Settings
from accord.judicator.extension import JudicatorExtension, Kernel


def extend(settings: Settings, kernel: Kernel) -> JudicatorExtension:
    """Return what the judicator needs for OpenID Connect and for users' self-created tokens."""
    own_tokens = OwnTokenHandler(kernel)
    if not OidcSettings.of(settings).issuer:
        return JudicatorExtension(handlers=[own_tokens])
    from accord.apps.oidc.handler import SignInHandler  # its libraries are slow to import

    sign_in = SignInHandler(OidcSettings.of(settings), kernel, own_tokens)
    return JudicatorExtension(handlers=[own_tokens, sign_in], leader_jobs=[sign_in.nonces])
