"""The server settings for single sign-on: ``[oidc]`` and ``[lti]`` in the configuration file."""

from __future__ import annotations

from urllib.parse import urlsplit

import msgspec

from accord.config import AppSettings, Settings, config_error, is_loopback


class OidcSettings(AppSettings, frozen=True, kw_only=True):
    """Settings for signing in with OpenID Connect."""

    TABLE = "oidc"
    ROLES = ("judicator", "gateway")

    issuer: str = ""
    """The issuer URL of the OpenID Connect provider; see
    docs/howto/administration/single-sign-on.md. Empty means no such sign-in.
    """
    client_id: str = ""
    """The client id that the provider gave Accord."""
    client_secret: str = ""
    """The client's secret. Only judicators need it. Empty means a public client."""
    scopes: tuple[str, ...] = ("email", "profile")
    """The scopes to request besides ``openid``. Some providers send groups only for the scope ``groups``."""
    trust_email: bool = False
    """Count an email address as verified if the provider does not say whether it is. Set it only if users
    cannot choose their address.
    """
    groups_claim: str = "groups"
    """The claim that lists a user's groups."""
    admin_groups: tuple[str, ...] = ()
    """Members of these groups are administrators."""
    teacher_groups: tuple[str, ...] = ()
    """Members of these groups are teachers."""
    submitter_groups: tuple[str, ...] = ()
    """Members of these groups are submitters who also see the machines and the pages of batches."""
    student_groups: tuple[str, ...] = ()
    """Members of these groups are students, and users in no listed group cannot sign in. If the
    list is empty, those users are students too.
    """

    @property
    def signs_users_in(self) -> bool:
        return bool(self.issuer)

    def check(self, settings: Settings) -> None:
        if self == OidcSettings():
            return
        if not (self.issuer and self.client_id):
            raise config_error("The settings of oidc need both oidc.issuer and oidc.client_id.")
        _check_url("oidc.issuer", self.issuer)
        _check_external_url(settings)


class PlatformSettings(msgspec.Struct, frozen=True, kw_only=True):
    """One registration of Accord as an LTI 1.3 tool in a learning management system (LMS)."""

    issuer: str
    """The platform id."""
    client_id: str
    """The client id that the platform gave Accord."""
    deployments: tuple[str, ...]
    """The deployment ids from which launches are accepted."""
    auth_url: str
    """The URL for authentication requests."""
    token_url: str
    """The URL for access tokens."""
    keys_url: str
    """The URL of the platform's public key set."""
    token_audience: str = ""
    """The audience of requests for access tokens, if it is not ``token_url``. Brightspace names one."""
    trust_email: bool = False
    """Count the platform's email addresses as verified. Set it only if users cannot choose their
    address.
    """


class LtiSettings(AppSettings, frozen=True, kw_only=True):
    """Settings for LTI 1.3."""

    TABLE = "lti"
    ROLES = ("judicator", "gateway")

    platforms: tuple[PlatformSettings, ...] = ()
    """The learning management systems that may launch Accord; see docs/howto/teaching/lms.md."""

    @property
    def signs_users_in(self) -> bool:
        return bool(self.platforms)

    def check(self, settings: Settings) -> None:
        clients = {(platform.issuer, platform.client_id) for platform in self.platforms}
        if len(clients) < len(self.platforms):
            raise config_error(
                "lti.platforms has an issuer and client_id twice. Merge the deployments."
            )
        for platform in self.platforms:
            for field in ("auth_url", "token_url", "keys_url"):
                _check_url(f"lti.platforms.{field}", getattr(platform, field))
        if self.platforms:
            _check_external_url(settings)


def verifies_addresses(settings: Settings) -> bool:
    """Return whether single sign-on names accounts after email addresses."""
    if OidcSettings.of(settings).issuer:
        return True
    return any(platform.trust_email for platform in LtiSettings.of(settings).platforms)


def _check_external_url(settings: Settings) -> None:
    if settings.node.role in ("", "gateway"):
        _check_url("gateway.external_url", settings.gateway.external_url)


def _check_url(setting: str, url: str) -> None:
    if not is_secure_url(url):
        raise config_error(
            f"For single sign-on, {setting} must be a URL that starts with https://."
        )


def is_secure_url(url: str) -> bool:
    """Return whether a URL uses HTTPS, or HTTP without leaving this machine.

    >>> [is_secure_url(u) for u in ("https://a.org", "http://localhost:1", "http://a.org", "javascript:x")]
    [True, True, False, False]
    """
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    host = parts.hostname or ""
    return bool(host) and (
        parts.scheme == "https" or (parts.scheme == "http" and is_loopback(host))
    )
