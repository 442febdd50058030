"""Keeps a malformed proxy URL from the installers, which could print its password."""

from __future__ import annotations

from accord.core.model.errors import Unavailable


def require_valid_proxies() -> None:
    """Raise Unavailable if a proxy variable is malformed."""
    from accord.client.http import proxies  # slow to import, and most starts install nothing

    try:
        proxies.check_proxy_variables()
    except proxies.InvalidProxy as error:
        raise Unavailable(str(error)) from error
