"""The judicator's RPC handler for OpenID Connect sign-in. Authlib implements the protocol."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any

import msgspec
from authlib.common.errors import AuthlibBaseError
from authlib.integrations.requests_client import OAuth2Session
from cachetools import TTLCache, cached

from accord.apps.oidc.interface import SignInCalls, derive
from accord.apps.oidc.own_tokens import OwnTokenHandler
from accord.apps.sign_in import identities
from accord.apps.sign_in.addresses import Person
from accord.apps.sign_in.http import SIGN_IN_TIMEOUT_SECONDS, fetch_json, open_session
from accord.apps.sign_in.id_tokens import IdTokenVerifier, limit_concurrency, refusal
from accord.apps.sign_in.identities import Access, Identities
from accord.apps.sign_in.settings import OidcSettings, is_secure_url
from accord.apps.sign_in.single_use import SingleUseValues
from accord.core.model.errors import Forbidden, Unavailable
from accord.judicator.extension import Kernel

_METADATA_TTL_SECONDS = 300.0


class ProviderMetadata(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of the provider's discovery document that are used."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


_metadata_decoder = msgspec.json.Decoder(ProviderMetadata)


class SignInHandler(SignInCalls):
    """Handles the remote calls that begin and finish an OpenID Connect sign-in."""

    def __init__(self, settings: OidcSettings, kernel: Kernel, own_tokens: OwnTokenHandler) -> None:
        clock = kernel.context.clock
        self.nonces = SingleUseValues(kernel.context.store, "oidc_nonces")
        self._settings = settings
        self._accounts = kernel.accounts
        self._identities = Identities(kernel)
        self._own_tokens = own_tokens
        self._verifier = IdTokenVerifier(settings.issuer, settings.client_id, self.nonces, clock)
        cache: TTLCache[Any, ProviderMetadata] = TTLCache(1, _METADATA_TTL_SECONDS, clock.monotonic)
        self._discover = cached(cache, lock=threading.Lock())(fetch_metadata)

    def begin_sign_in(self, secret: str, redirect_uri: str) -> str:
        with limit_concurrency():
            provider = self._discover(self._settings.issuer)
        with self._open_client(provider, redirect_uri) as client:
            url, _ = client.create_authorization_url(
                provider.authorization_endpoint,
                state=derive("state", secret),
                nonce=derive("nonce", secret),
                code_verifier=derive("verifier", secret),
            )
        return url

    def finish_sign_in(self, secret: str, redirect_uri: str, code: str, login_hash: str) -> None:
        with limit_concurrency():
            claims = self._fetch_claims(secret, redirect_uri, code)
        person = read_person(claims, self._settings)
        access = read_access(claims, self._settings)
        self._revoke_excess_tokens(person, access)
        if access is None:
            raise Forbidden("You are in no group that may use this server. Ask an administrator.")
        self._identities.start_login(person, access, login_hash)

    def _fetch_claims(self, secret: str, redirect_uri: str, code: str) -> dict[str, Any]:
        """Return the claims of the ID token and of the UserInfo endpoint."""
        provider = self._discover(self._settings.issuer)
        with self._open_client(provider, redirect_uri) as client:
            try:
                tokens = client.fetch_token(
                    provider.token_endpoint,
                    grant_type="authorization_code",
                    code=code,
                    code_verifier=derive("verifier", secret),
                )
            except AuthlibBaseError as error:
                raise Forbidden(
                    f"The provider refused the sign-in ({str(error.error)[:100]!a}). Start again. If "
                    "that fails too, ask an administrator to check the client's id and secret."
                ) from error
            except (OSError, ValueError, TypeError, OverflowError) as error:
                raise Unavailable("The provider returned an error. Try again later.") from error

        id_token = str(tokens.get("id_token", ""))
        claims = self._verifier.verify(id_token, provider.jwks_uri, derive("nonce", secret))
        if not provider.userinfo_endpoint:
            return claims

        info = fetch_json(provider.userinfo_endpoint, str(tokens.get("access_token", "")))
        if info.get("sub") != claims["sub"]:
            raise refusal("the provider describes another user")
        if info.get("email", claims.get("email")) != claims.get("email"):
            claims.pop("email_verified", None)  # that claim was about another address
        return claims | info

    def _open_client(self, provider: ProviderMetadata, redirect_uri: str) -> OAuth2Session:
        settings = self._settings
        has_basic = "client_secret_basic" in provider.token_endpoint_auth_methods_supported
        method = "client_secret_basic" if has_basic else "client_secret_post"
        client = OAuth2Session(
            settings.client_id,
            settings.client_secret,
            token_endpoint_auth_method=method if settings.client_secret else "none",
            scope=" ".join(dict.fromkeys(("openid", *settings.scopes))),
            redirect_uri=redirect_uri,
            code_challenge_method="S256",
        )
        open_session(SIGN_IN_TIMEOUT_SECONDS, client)
        return client

    def _revoke_excess_tokens(self, person: Person, access: Access | None) -> None:
        """Revoke the person's logins and self-created API tokens that allow more than ``access`` does.

        If ``access`` is None, all of them are revoked.
        """
        if user := self._identities.find_user(person):
            logins = self._identities.list_login_tokens(person)
            for token in (*logins, *self._own_tokens.valid_tokens(user)):
                if access is None or not access.covers(token):
                    self._accounts.revoke_token(token.id)


def fetch_metadata(issuer: str) -> ProviderMetadata:
    """Return an issuer's discovery document. Raises Unavailable."""
    url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    try:
        metadata = _metadata_decoder.decode(msgspec.json.encode(fetch_json(url)))
    except msgspec.ValidationError as error:
        raise Unavailable(f"{url} is not valid: {error}. Check oidc.issuer.") from error
    if metadata.issuer != issuer:
        raise Unavailable(
            f"The provider calls itself {metadata.issuer[:200]}. Correct oidc.issuer."
        )
    if not is_secure_url(metadata.authorization_endpoint):
        raise Unavailable("The provider's sign-in page does not use HTTPS. Correct its URL there.")
    return metadata


def read_person(claims: Mapping[str, Any], settings: OidcSettings) -> Person:
    """Return the person that verified claims describe."""
    verified = claims.get("email_verified", settings.trust_email)
    is_verified = verified is True or verified == "true"  # Amazon Cognito sends a string
    return Person(
        issuer=settings.issuer,
        subject=claims["sub"],
        name=str(claims.get("preferred_username") or claims.get("name") or ""),
        verified_email=str(claims.get("email") or "") if is_verified else "",
    )


def read_access(claims: Mapping[str, Any], settings: OidcSettings) -> Access | None:
    """Return the highest permissions that the claimed groups give. None if they allow no sign-in.

    Raises Forbidden if the groups matter, and the provider has withheld them.
    """
    roles = (
        (settings.admin_groups, identities.ADMIN),
        (settings.teacher_groups, identities.TEACHER),
        (settings.submitter_groups, identities.SUBMITTER),
        (settings.student_groups, identities.STUDENT),
    )
    if any(names for names, _ in roles) and _is_withheld(claims, settings.groups_claim):
        raise Forbidden(
            "The provider did not list your groups, as Entra ID does for a member of over 200, so "
            "your role is unknown. Your tokens still work. Ask an administrator to send only the "
            'groups that are assigned to the application, or app roles with oidc.groups_claim = "roles".'
        )

    claimed = claims.get(settings.groups_claim)
    groups = claimed if isinstance(claimed, list) else [claimed]
    for names, access in roles:
        if any(name in groups for name in names):
            return access
    return None if settings.student_groups else identities.STUDENT


def _is_withheld(claims: Mapping[str, Any], name: str) -> bool:
    """Return whether the provider says that a claim exists, but has not sent its value."""
    if claims.get(name) is not None:
        return False
    # OpenID Connect calls these distributed claims. Entra ID has a shorter form for groups.
    elsewhere = claims.get("_claim_names")
    is_distributed = isinstance(elsewhere, Mapping) and name in elsewhere
    return is_distributed or (name == "groups" and claims.get("hasgroups") in (True, "true"))
