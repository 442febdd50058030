"""The identity of a node: the URI ``accord://ROLE/NAME`` in its TLS certificate."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

import msgspec

from accord.core.model.errors import Forbidden, Invalid

JUDICATOR = "judicator"
EXECUTOR = "executor"
GATEWAY = "gateway"
ROLES = (JUDICATOR, EXECUTOR, GATEWAY)
PUBLIC_ROLE = "public"
"""The role in the certificates and tokens of volunteers' executors. These are untrusted machines, which
get only tasks that are marked public.
"""

_SCHEME = "accord://"
_MAX_NAME_CHARS = 128


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """The node at the other end of a connection, as its certificate identifies it."""

    role: str
    name: str
    serial: str = ""
    """The certificate's serial number, in uppercase hexadecimal."""
    owner: str = ""
    """The volunteer's name, if the node is a volunteer's executor. Such an executor gets only
    public tasks.
    """

    @property
    def uri(self) -> str:
        """The URI in the node's certificate.

        >>> Peer(role="executor", name="lab 7").uri
        'accord://executor/lab%207'
        >>> Peer(role="executor", name="pi", owner="ada").uri
        'accord://public/ada/pi'
        """
        parts = (PUBLIC_ROLE, self.owner, self.name) if self.owner else (self.role, self.name)
        return _SCHEME + "/".join(quote(part, safe="") for part in parts)


def validate_peer(role: str, name: str) -> Peer:
    """Return the identity for a certificate request. Raises Invalid for a bad role or name."""
    if role not in ROLES:
        raise Invalid(
            f"The role of a node must be one of {', '.join(ROLES)}, not {role!r}.", field="role"
        )
    if not 0 < len(name) <= _MAX_NAME_CHARS or not name.isprintable():
        raise Invalid(
            f"The name of a node must have 1 to {_MAX_NAME_CHARS} printable characters.",
            field="name",
        )
    return Peer(role=role, name=name)


def peer_from_certificate(certificate: Mapping[str, Any] | None) -> Peer | None:
    """Return the node that a verified certificate names, or None if there is no certificate or no such
    name.

    ``certificate`` has the format of ``ssl.SSLSocket.getpeercert``.

    >>> names = (("DNS", "localhost"), ("URI", "accord://executor/lab%207"))
    >>> peer_from_certificate({"serialNumber": "0A", "subjectAltName": names})
    Peer(role='executor', name='lab 7', serial='0A', owner='')
    >>> peer_from_certificate({"subjectAltName": (("URI", "accord://public/ada/pi"),)})
    Peer(role='executor', name='pi', serial='', owner='ada')
    >>> peer_from_certificate({"subjectAltName": (("URI", "accord://root/x"),)}), peer_from_certificate(None)
    (None, None)
    """
    fields = certificate or {}
    for kind, value in fields.get("subjectAltName", ()):
        role, *names = map(unquote, value.removeprefix(_SCHEME).split("/"))
        if kind != "URI" or not value.startswith(_SCHEME) or not all(names):
            continue
        serial = fields.get("serialNumber", "")
        if role in ROLES and len(names) == 1:
            return Peer(role=role, name=names[0], serial=serial)
        if role == PUBLIC_ROLE and len(names) == 2:  # the owner and the name
            return Peer(role=EXECUTOR, name=names[1], serial=serial, owner=names[0])
    return None


def revoked_error(node: Peer) -> Forbidden:
    return Forbidden(
        f"The certificate of the {node.role} {node.name} was revoked. A new token lets the node in "
        "again: accord token create --node ROLE"
    )
