"""The identity of a node: the URI ``accord://ROLE/NAME`` in its TLS certificate.

That of an executor in a pool is ``accord://executor/POOL/NAME``.
"""

from __future__ import annotations

import re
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
_POOL_NAME_PATTERN = re.compile(r"[a-z]([a-z0-9-]{0,38}[a-z0-9])?")
POOL_NAME_RULE = "at most 40 lowercase letters, digits and -, and begin with a letter"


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
    pool: str = ""
    """The executor's pool, or empty if it has none. A volunteer's executor never has one."""

    @property
    def uri(self) -> str:
        """The URI in the node's certificate.

        >>> Peer(role="executor", name="lab 7").uri
        'accord://executor/lab%207'
        >>> Peer(role="executor", name="pi", owner="ada").uri
        'accord://public/ada/pi'
        >>> Peer(role="executor", name="lab-1", pool="exam").uri
        'accord://executor/exam/lab-1'
        """
        parts = (PUBLIC_ROLE, self.owner) if self.owner else (self.role, self.pool)
        return _SCHEME + "/".join(quote(part, safe="") for part in (*parts, self.name) if part)


def is_pool_name(name: str) -> bool:
    return _POOL_NAME_PATTERN.fullmatch(name) is not None


def validate_pool_name(name: str) -> str:
    """Return the name. Raises Invalid if no pool can have it."""
    if not is_pool_name(name):
        raise Invalid(f"The name of a pool must be {POOL_NAME_RULE}.", field="pool")
    return name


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
    Peer(role='executor', name='lab 7', serial='0A', owner='', pool='')
    >>> peer_from_certificate({"subjectAltName": (("URI", "accord://public/ada/pi"),)})
    Peer(role='executor', name='pi', serial='', owner='ada', pool='')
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
        if role == EXECUTOR and len(names) == 2:  # the pool and the name
            return Peer(role=role, name=names[1], serial=serial, pool=names[0])
        if role == PUBLIC_ROLE and len(names) == 2:  # the owner and the name
            return Peer(role=EXECUTOR, name=names[1], serial=serial, owner=names[0])
    return None


def revoked_error(node: Peer) -> Forbidden:
    return Forbidden(
        f"The certificate of the {node.role} {node.name} was revoked. A new token lets the node in "
        "again: accord token create --node ROLE"
    )
