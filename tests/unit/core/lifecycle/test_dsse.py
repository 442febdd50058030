"""Conformance with ``protocol.md`` and ``envelope.md`` of DSSE 1.0.2, using its test vector."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, utils
from cryptography.hazmat.primitives.hashes import SHA256

from accord.core.lifecycle.dsse import (
    BadSignature,
    MalformedEnvelope,
    pre_auth_encode,
    sign_envelope,
    verify_envelope,
)

PAYLOAD_TYPE = "http://example.com/HelloWorld"
PAYLOAD = b"hello world"
PRIVATE_KEY = ec.derive_private_key(
    97358161215184420915383655311931858321456579547487070936769975997791359926199, ec.SECP256R1()
)
SIG = "A3JqsQGtVsJ2O2xqrI5IcnXip5GToJ3F+FnZ+O88SjtR6rDAajabZKciJTfUiHqJPcIAriEGAHTVeCUjW2JIZA=="
ENVELOPE: dict[str, Any] = {
    "payload": "aGVsbG8gd29ybGQ=",
    "payloadType": PAYLOAD_TYPE,
    "signatures": [{"sig": SIG}],
}


def sign(message: bytes) -> bytes:
    der = PRIVATE_KEY.sign(message, ec.ECDSA(SHA256(), deterministic_signing=True))
    return b"".join(number.to_bytes(32) for number in utils.decode_dss_signature(der))


def is_valid(signature: bytes, message: bytes) -> bool:
    der = utils.encode_dss_signature(int.from_bytes(signature[:32]), int.from_bytes(signature[32:]))
    try:
        PRIVATE_KEY.public_key().verify(der, message, ec.ECDSA(SHA256()))
    except InvalidSignature:
        return False
    return True


def verify_with(**changes: object) -> tuple[str, bytes]:
    return verify_envelope(json.dumps({**ENVELOPE, **changes}).encode(), is_valid)


def test_signing_reproduces_the_test_vector():
    envelope = json.loads(sign_envelope(PAYLOAD_TYPE, PAYLOAD, "k", sign))
    assert envelope == {**ENVELOPE, "signatures": [{"keyid": "k", "sig": SIG}]}


def test_pae_lengths_count_bytes():
    assert pre_auth_encode("é", b"") == b"DSSEv1 2 \xc3\xa9 0 "


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"signatures": [{"sig": SIG.replace("+", "-")}]},
        {"signatures": [{"sig": SIG.rstrip("=")}], "payload": "aGVsbG8gd29ybGQ"},
        {"signatures": [{"sig": SIG, "keyid": "another key"}]},
        {"signatures": [{"sig": SIG, "keyid": ""}]},
        {"signatures": [{"sig": SIG, "unknown": 1}], "unknown": {}},
        {"signatures": [{"sig": ""}, {"sig": "AAAA"}, {"sig": SIG}]},
    ],
    ids=["vector", "url-safe", "unpadded", "wrong keyid", "empty keyid", "unknown", "multiple"],
)
def test_valid_envelope_is_accepted(changes):
    assert verify_with(**changes) == (PAYLOAD_TYPE, PAYLOAD)


@pytest.mark.parametrize("encode", [base64.b64encode, base64.urlsafe_b64encode])
def test_payload_may_use_either_base64_alphabet(encode):
    payload = b"\xfb\xff\xfe"  # "+//+" in the standard alphabet
    signatures = json.loads(sign_envelope(PAYLOAD_TYPE, payload, "", sign))["signatures"]
    assert verify_with(payload=encode(payload).decode(), signatures=signatures)[1] == payload


@pytest.mark.parametrize(
    "changes", [{"payload": "aGVsbG8="}, {"payloadType": PAYLOAD_TYPE.lower()}, {"signatures": []}]
)
def test_signature_must_cover_the_payload_and_its_type(changes):
    with pytest.raises(BadSignature):
        verify_with(**changes)


@pytest.mark.parametrize(
    "data",
    [
        *(b"", b"[]", b"null", b"\xff", b'{"x":' + b"[" * 100_000),
        *(json.dumps({k: v for k, v in ENVELOPE.items() if k != n}).encode() for n in ENVELOPE),
        *(json.dumps({**ENVELOPE, "payload": p}).encode() for p in ("a", "aG!=", "é", None)),
        json.dumps({**ENVELOPE, "payloadType": "\ud800"}).encode(),
        json.dumps({**ENVELOPE, "signatures": [{"keyid": "k"}]}).encode(),
    ],
    ids=lambda data: data[:20],
)
def test_malformed_envelope_is_rejected(data):
    with pytest.raises(MalformedEnvelope):
        verify_envelope(data, is_valid)
