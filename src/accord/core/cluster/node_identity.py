"""The identity of a cluster's node: its certificate has the URI ``accord://ROLE/NAME``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

import msgspec

from accord.core.model.errors import Forbidden, Invalid

JUDICATOR, EXECUTOR, GATEWAY = "judicator", "executor", "gateway"
ROLES = (JUDICATOR, EXECUTOR, GATEWAY)
PUBLIC = "public"
"""The role in certificates and tokens of executors that belong to others. They get only public tasks. Former
versions know no such role, and let none of them in.
"""

_SCHEME = "accord://"
_LONGEST = 128


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """The node at the other end of a connection, by its certificate."""

    role: str
    name: str
    serial: str = ""
    """The certificate's number, in upper case hexadecimal digits."""
    owner: str = ""
    """Of an executor that belongs to somebody else: who that is. It gets only public tasks."""

    @property
    def uri(self) -> str:
        """As the certificate has it.

        >>> Peer(role="executor", name="lab 7").uri
        'accord://executor/lab%207'
        >>> Peer(role="executor", name="pi", owner="ada").uri
        'accord://public/ada/pi'
        """
        parts = (PUBLIC, self.owner, self.name) if self.owner else (self.role, self.name)
        return _SCHEME + "/".join(quote(part, safe="") for part in parts)


def peer(role: str, name: str) -> Peer:
    """Return the node that wants a certificate. Raises Invalid if role or name are not possible."""
    if role not in ROLES:
        raise Invalid(
            f"The role of a node must be one of {', '.join(ROLES)}, not {role!r}.", field="role"
        )
    if not 0 < len(name) <= _LONGEST or not name.isprintable():
        raise Invalid(
            f"The name of a node must have 1 to {_LONGEST} printable characters.", field="name"
        )
    return Peer(role=role, name=name)


def peer_of(certificate: Mapping[str, Any] | None) -> Peer | None:
    """Whom a certificate names that was checked already, in the form of ``ssl.SSLSocket.getpeercert``;
    None where there is none, or it names no node.

    >>> names = (("DNS", "localhost"), ("URI", "accord://executor/lab%207"))
    >>> peer_of({"serialNumber": "0A", "subjectAltName": names})
    Peer(role='executor', name='lab 7', serial='0A', owner='')
    >>> peer_of({"subjectAltName": (("URI", "accord://public/ada/pi"),)})
    Peer(role='executor', name='pi', serial='', owner='ada')
    >>> peer_of({"subjectAltName": (("URI", "accord://root/x"),)}), peer_of(None)
    (None, None)
    """
    found = certificate or {}
    for kind, value in found.get("subjectAltName", ()):
        role, *names = map(unquote, value.removeprefix(_SCHEME).split("/"))
        if kind != "URI" or not value.startswith(_SCHEME) or not all(names):
            continue
        serial = found.get("serialNumber", "")
        if role in ROLES and len(names) == 1:
            return Peer(role=role, name=names[0], serial=serial)
        if role == PUBLIC and len(names) == 2:  # the owner and the name
            return Peer(role=EXECUTOR, name=names[1], serial=serial, owner=names[0])
    return None


def shut_out(node: Peer) -> Forbidden:
    return Forbidden(
        f"The certificate of the {node.role} {node.name} was revoked. A new token lets the node in "
        "again: accord token create --node ROLE"
    )
