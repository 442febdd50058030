"""The addresses on which services listen, and at which others reach them."""

from __future__ import annotations

import socket
from pathlib import Path

from accord.config.settings import GatewaySettings, Settings


def local_connect_host(host: str) -> str:
    """Return the host to connect to in order to reach a local server that listens on ``host``.

    >>> local_connect_host("0.0.0.0"), local_connect_host("::"), local_connect_host("10.1.2.3")
    ('127.0.0.1', '::1', '10.1.2.3')
    """
    return {"0.0.0.0": "127.0.0.1", "::": "::1", "localhost": "127.0.0.1"}.get(host, host)  # noqa: S104  # compared, not bound


def choose_wildcard_host(host: str) -> str:
    """Return the address to listen on so that other machines can connect to ``host``.

    A name may resolve to either kind of address, and ``::`` accepts both.
    """
    may_be_ipv6 = bool(host) and not host.replace(".", "").isdecimal()
    return "::" if may_be_ipv6 and socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104  # for mutual TLS


def format_address(host: str, port: int) -> str:
    """Return ``host:port``, with brackets around an IPv6 address.

    >>> format_address("::1", 7001)
    '[::1]:7001'
    """
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def network_url(settings: GatewaySettings) -> str:
    """Return the website's URL for other machines, without a trailing slash.

    Without ``external_url``, it is empty unless the gateway listens on all addresses and there is a network.
    """
    if settings.external_url:
        return settings.external_url.rstrip("/")
    if settings.host not in ("0.0.0.0", "::"):  # noqa: S104  # compared, not bound
        return ""
    host = outbound_ip_address(ipv6=":" in settings.host)
    scheme = "https" if settings.uses_https else "http"
    return f"{scheme}://{format_address(host, settings.port)}" if host else ""


def outbound_ip_address(*, ipv6: bool = False) -> str:
    """Return the source address of this machine's outgoing traffic, or an empty string if it has no
    network.
    """
    with socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("2001:db8::1" if ipv6 else "192.0.2.1", 9))  # UDP: only picks a route
        except OSError:
            return ""
        return str(probe.getsockname()[0])


def local_judicator_address(settings: Settings) -> str:
    """Return the address of this machine's judicator: a socket path or, in a cluster, ``host:port``.

    >>> local_judicator_address(Settings(data="/data"))
    '/data/run/judicator.d/socket'
    """
    judicator = settings.judicator
    if settings.node.role:
        # A judicator on :: accepts IPv4 too, and containers often lack the address ::1.
        host = "127.0.0.1" if judicator.host in ("", "::") else local_connect_host(judicator.host)
        return format_address(host, judicator.port)
    return judicator.socket or str(Path(settings.data) / "run" / "judicator.d" / "socket")
