"""What OpenID Connect and users' own tokens add to the gateway."""

from __future__ import annotations

from accord.apps.oidc import api, sign_in_pages, token_pages
from accord.apps.sign_in.settings import OidcSettings
from accord.gateway.extension import GatewayExtension, MenuItem

OIDC = GatewayExtension(
    is_enabled=lambda settings: bool(OidcSettings.of(settings).issuer),
    public_pages=[sign_in_pages.blueprint],
    includes={"sign_in.html": "oidc_button.html"},
)
OWN_TOKENS = GatewayExtension(
    is_enabled=lambda settings: settings.has_single_sign_on,
    apis=[api.api],
    pages=[token_pages.blueprint],
    menu=[
        MenuItem(95, "Tokens", "web.tokens.index", "Tokens", lambda who: who.used_single_sign_on)
    ],
)
