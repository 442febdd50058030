"""The website's TLS certificate: either configured or self-signed."""

from __future__ import annotations

import platform
import socket
import ssl
from pathlib import Path

import psutil

from accord.config import Settings, config_error, list_app_settings
from accord.tls.authority import browser_fingerprint, generate_website_certificate, validity_period
from accord.tls.credentials import Credentials, website_files

_RENEW_BEFORE_EXPIRY_SECONDS = 30 * 86400.0
"""A self-signed certificate that expires within this time is replaced at startup."""


def ensure_certificate(settings: Settings, now: float) -> None:
    """Create or renew the self-signed certificate if needed. Raises Invalid if the configured one is
    unusable.
    """
    certificate, key = website_files(settings)
    if not settings.gateway.certificate and not _is_fresh(certificate, now):
        app_hosts = [name for app in list_app_settings(settings) for name in app.host_names]
        pem = generate_website_certificate(
            [platform.node(), *app_hosts, *_local_ip_addresses()], now
        )
        Credentials(certificate.parent).install({certificate: pem})
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(certificate, key)
    except OSError as error:
        raise config_error(
            f"The certificate {certificate} cannot be used with the key {key}: {error.strerror or error}. "
            "Both must be PEM files that Accord can read (gateway.certificate, gateway.key)."
        ) from error


def _is_fresh(certificate: Path, now: float) -> bool:
    return (
        certificate.exists()
        and now < validity_period(certificate.read_bytes())[1] - _RENEW_BEFORE_EXPIRY_SECONDS
    )


def _local_ip_addresses() -> list[str]:
    ip_families = (socket.AF_INET, socket.AF_INET6)
    addresses = [
        entry.address
        for interface in psutil.net_if_addrs().values()
        for entry in interface
        if entry.family in ip_families
    ]
    return [address.partition("%")[0] for address in addresses]


def self_signed_notice(settings: Settings) -> str:
    """Return instructions for handling the browser's warning about the self-signed certificate."""
    fingerprint = browser_fingerprint(website_files(settings)[0].read_bytes())
    return (
        "Browsers warn at the first visit, because this machine made the certificate itself. Continue if its "
        f"SHA-256 fingerprint is {fingerprint}\n"
        "To have no warning, use a certificate of your own: --certificate FILE --key FILE"
    )
