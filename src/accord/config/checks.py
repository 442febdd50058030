"""Validates settings."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence

from accord.config.settings import (
    COMPAT_APIS,
    EtcdSettings,
    NodeSettings,
    Settings,
    ToolchainSettings,
    list_app_settings,
)
from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import toolchain_language
from accord.core.scheduling.reputation import MAX_AUDIT_SAMPLE

_ADDRESS_PATTERN = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^\s:/=,\[\]]+):[0-9]{1,5}")
_ETCD_MEMBER_PATTERN = re.compile(r"[^\s=,]+=" + _ADDRESS_PATTERN.pattern)
_WEBHOOK_SECRET_PATTERN = re.compile(
    r"whsec_([A-Za-z0-9+/]{4}){8,}([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?"
)
_EXTERNAL_URL_PATTERN = re.compile(
    r"https?://([\w.-]+|\[[\da-fA-F:]+\])(:\d{1,5})?(/[\w~-][\w.~-]*)*/?", re.ASCII
)
_ORIGIN_PATTERN = re.compile(r"https?://[^/\s]+")
_URL_CREDENTIALS_PATTERN = re.compile(r"://\S*@")
_TOOLCHAIN_NAME_PATTERN = re.compile(r"[a-z]+@[A-Za-z0-9][A-Za-z0-9._-]{0,31}")


def config_error(message: str) -> Invalid:
    """Return the error to raise for invalid settings. Credentials in quoted URLs are left out."""
    return Invalid(_URL_CREDENTIALS_PATTERN.sub("://***@", message), field="configuration")


def check_settings(settings: Settings) -> None:
    """Raise Invalid, naming the setting, if a value is malformed or contradicts another."""
    if settings.judicator.min_isolation not in ISOLATION_LEVELS:
        choices = ", ".join(ISOLATION_LEVELS)
        raise config_error(f"judicator.min_isolation must be one of {choices}.")
    if settings.judicator.socket and not settings.judicator.socket.startswith("/"):
        raise config_error("judicator.socket must be a path that begins with /.")

    if settings.gateway.processes < 0:
        raise config_error("gateway.processes must not be negative. Use 0 for the default.")
    for name in ("shutdown_delay", "drain"):
        if not 0 <= getattr(settings.gateway, name) < math.inf:
            raise config_error(f"gateway.{name} must be a number of seconds, 0 or more.")
    if settings.gateway.debug_port == settings.gateway.port:
        raise config_error("gateway.debug_port must differ from gateway.port.")
    if unknown := set(settings.gateway.compat_apis) - set(COMPAT_APIS):
        choices = ", ".join(COMPAT_APIS)
        raise config_error(f"gateway.compat_apis: {min(unknown)!r} must be one of {choices}.")
    for entry in settings.gateway.compat_environments:
        api, _, name = entry.partition("=")
        if api not in COMPAT_APIS or not name or settings.gateway.compat_environment(api) != name:
            raise config_error(
                f"gateway.compat_environments: {entry!r} must be API=NAME, once for each API. The APIs "
                f"are {', '.join(COMPAT_APIS)}."
            )

    if any(
        "@" in prefix.partition("://")[2].split("/")[0] for prefix in settings.judicator.webhooks
    ):
        raise config_error(
            "judicator.webhooks cannot have a user or password. Verify the webhook's signature instead."
        )
    _check_webhook_secret(settings)

    if settings.gateway.key and not settings.gateway.certificate:
        raise config_error("gateway.key needs gateway.certificate (--certificate FILE).")
    if (url := settings.gateway.external_url) and not _EXTERNAL_URL_PATTERN.fullmatch(url):
        raise config_error(
            "gateway.external_url must look like https://example.org or https://example.org/accord. "
            "Its path can have letters, digits and the characters - . _ ~"
        )
    for origin in settings.gateway.origins:
        if not _ORIGIN_PATTERN.fullmatch(origin):
            raise config_error(
                f"gateway.origins: {origin!r} must look like https://editor.example.org."
            )

    if not 0 <= settings.audits.sample <= MAX_AUDIT_SAMPLE:
        raise config_error(f"audits.sample must lie between 0 and {MAX_AUDIT_SAMPLE}.")
    _check_node(settings.node)
    _check_etcd(settings.etcd)
    _check_toolchains(settings.executor.languages)
    for app in list_app_settings(settings):
        app.check(settings)


def check_single_machine(settings: Settings) -> None:
    """Raise Invalid if a single-machine server's executors could not reach it, or it could have none."""
    if not (settings.executor.embedded or settings.judicator.join):
        raise config_error(
            "Without an executor of its own, this server could run nothing. Add --join."
        )
    for app in list_app_settings(settings):
        app.check_single_machine(settings)


def _check_toolchains(toolchains: Sequence[ToolchainSettings]) -> None:
    names = [language.name for language in toolchains]
    for name in names:
        if not _TOOLCHAIN_NAME_PATTERN.fullmatch(name) or toolchain_language(name) not in PRESETS:
            raise config_error(
                f"executor.languages: {name!r} must be a language, @, and letters, digits or dots, "
                "such as python@3.12."
            )
        if names.count(name) > 1:
            raise config_error(f"executor.languages has {name} twice.")


def _check_node(node: NodeSettings) -> None:
    for judicator_address in node.judicators:
        if not _ADDRESS_PATTERN.fullmatch(judicator_address):
            raise config_error(
                f"node.judicators: {judicator_address!r} must look like 10.0.0.1:7001."
            )


def _check_etcd(etcd: EtcdSettings) -> None:
    formats = {
        "members": (_ETCD_MEMBER_PATTERN, "n1=10.0.0.1:2380"),
        "join": (_ADDRESS_PATTERN, "10.0.0.1:2379"),
    }
    for name, (pattern, example) in formats.items():
        for entry in getattr(etcd, name):
            if not pattern.fullmatch(entry):
                raise config_error(f"etcd.{name}: {entry!r} must look like {example}.")
    if etcd.members and (etcd.join or etcd.discover):
        raise config_error(
            "etcd.members is for judicators that start a cluster together. Omit it if etcd.join or "
            "etcd.discover is set."
        )
    if etcd.initial_size and not etcd.discover:
        raise config_error("etcd.initial_size needs etcd.discover.")


def _check_webhook_secret(settings: Settings) -> None:
    secret = settings.judicator.webhook_secret
    is_required = settings.judicator.webhooks and settings.node.role in ("", "judicator")
    if (secret or is_required) and not _WEBHOOK_SECRET_PATTERN.fullmatch(secret):
        raise config_error(
            "Webhooks need a valid judicator.webhook_secret. Create one with: "
            "echo whsec_$(head -c 32 /dev/urandom | base64)"
        )
