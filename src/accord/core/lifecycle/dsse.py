"""Dead Simple Signing Envelopes (DSSE 1.0.2), the file format of attestations.

The specification is ``protocol.md`` and ``envelope.md`` at https://github.com/secure-systems-lab/dsse.
The caller supplies the signature algorithm. securesystemslib is not used because it requires ``keyid``
and trusts it to select the key, whereas the specification makes it an optional hint.
"""

from __future__ import annotations

import base64
from collections.abc import Callable

import msgspec

from accord.core.model.errors import Corrupt

_URL_SAFE_TO_STANDARD = str.maketrans("-_", "+/")


class MalformedEnvelope(Corrupt):
    """The data is not a DSSE envelope."""


class BadSignature(Corrupt):
    """The envelope has no valid signature by the trusted key."""


class _Signature(msgspec.Struct, frozen=True, kw_only=True):
    keyid: str | None = None
    sig: str


class _Envelope(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The JSON envelope. The specification requires that unknown fields are ignored."""

    payload: str
    payload_type: str
    signatures: tuple[_Signature, ...]


def pre_auth_encode(payload_type: str, payload: bytes) -> bytes:
    """Return the bytes that a signature covers: the specification's ``PAE``.

    >>> pre_auth_encode("http://example.com/HelloWorld", b"hello world")
    b'DSSEv1 29 http://example.com/HelloWorld 11 hello world'
    """
    type_bytes = payload_type.encode()
    return b"DSSEv1 %d %b %d %b" % (len(type_bytes), type_bytes, len(payload), payload)


def sign_envelope(
    payload_type: str, payload: bytes, key_id: str, sign: Callable[[bytes], bytes]
) -> bytes:
    """Return a JSON envelope with one signature, which ``sign(message)`` creates."""
    signature = sign(pre_auth_encode(payload_type, payload))
    envelope = _Envelope(
        payload=base64.b64encode(payload).decode(),
        payload_type=payload_type,
        signatures=(_Signature(keyid=key_id, sig=base64.b64encode(signature).decode()),),
    )
    return msgspec.json.encode(envelope) + b"\n"


def verify_envelope(data: bytes, is_valid: Callable[[bytes, bytes], bool]) -> tuple[str, bytes]:
    """Return the payload type and the payload, if ``is_valid(signature, message)`` for any signature.

    ``keyid`` is not authenticated, so it is ignored. Raises MalformedEnvelope or BadSignature.
    """
    try:
        envelope = msgspec.json.decode(data, type=_Envelope)
        payload = _decode_base64(envelope.payload)
        signatures = [_decode_base64(signature.sig) for signature in envelope.signatures]
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise MalformedEnvelope from error
    message = pre_auth_encode(envelope.payload_type, payload)
    if not any(is_valid(signature, message) for signature in signatures):
        raise BadSignature
    return envelope.payload_type, payload


def _decode_base64(text: str) -> bytes:
    """Decode standard or URL-safe base64, with or without padding. Raises ValueError."""
    padding = "=" * (-len(text) % 4)
    return base64.b64decode(text.translate(_URL_SAFE_TO_STANDARD) + padding, validate=True)
