"""No modification of an attestation yields a statement that the cluster did not sign."""

from __future__ import annotations

import base64
import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.core.lifecycle.attestation import (
    PAYLOAD_TYPE,
    Statement,
    UnsupportedPayload,
    build_statement,
    fingerprint,
    sign_statement,
    verify_attestation,
)
from accord.core.lifecycle.dsse import BadSignature, MalformedEnvelope, sign_envelope
from accord.core.lifecycle.validator import validate
from accord.core.model.policy import Policy
from accord.judicator.signing import StoreSigner, verify
from tests.support.builders import NOW, make_task_from_codes
from tests.support.clock import FakeClock
from tests.support.memory.store import MemoryStore

SIGNER = StoreSigner(MemoryStore(FakeClock()))
OTHER_SIGNER = StoreSigner(MemoryStore(FakeClock()))
KEY = SIGNER.public_key
TASK = validate(
    make_task_from_codes("S=a S=b S=a", name='"é\u2028\x7f\\', need_validate=True), NOW, Policy()
)
STATEMENT = build_statement(TASK, KEY, NOW + 60)
ATTESTATION = sign_statement(STATEMENT, SIGNER.sign)
ENVELOPE = json.loads(ATTESTATION)
PAYLOAD = base64.b64decode(ENVELOPE["payload"])


def verify_with(**changes: object) -> Statement:
    return verify_attestation(json.dumps({**ENVELOPE, **changes}, indent=2).encode(), KEY, verify)


def test_statement_round_trips_even_if_the_envelope_is_reformatted():
    assert verify_attestation(ATTESTATION, KEY, verify) == STATEMENT
    assert verify_with() == STATEMENT


def test_signature_is_ed25519_over_the_pae():
    (signature,) = ENVELOPE["signatures"]
    assert signature["keyid"] == fingerprint(KEY)
    message = b"DSSEv1 42 application/vnd.accord.attestation.v1+json %d %b"
    assert verify(KEY, base64.b64decode(signature["sig"]), message % (len(PAYLOAD), PAYLOAD))


@given(st.integers(0, len(ATTESTATION)), st.integers(0, 40), st.binary(max_size=5))
def test_edited_file_is_rejected_or_has_the_same_statement(start, removed, inserted):
    edited = ATTESTATION[:start] + inserted + ATTESTATION[start + removed :]
    try:
        statement = verify_attestation(edited, KEY, verify)
    except (BadSignature, MalformedEnvelope):
        return
    assert statement == STATEMENT


@given(st.integers(0, len(PAYLOAD) - 1), st.integers(1, 255))
def test_modified_payload_is_rejected_before_it_is_parsed(index, mask):
    payload = bytearray(PAYLOAD)
    payload[index] ^= mask
    with pytest.raises(BadSignature):
        verify_with(payload=base64.b64encode(payload).decode())


def test_signature_of_another_statement_is_rejected():
    other = json.loads(sign_statement(build_statement(TASK, KEY, NOW), SIGNER.sign))
    with pytest.raises(BadSignature):
        verify_with(signatures=other["signatures"])


@pytest.mark.parametrize(
    ("named", "signer"),
    [(OTHER_SIGNER, OTHER_SIGNER), (SIGNER, OTHER_SIGNER), (OTHER_SIGNER, SIGNER)],
)
def test_trusted_key_must_sign_and_be_named_in_the_statement(named, signer):
    attestation = sign_statement(build_statement(TASK, named.public_key, NOW), signer.sign)
    with pytest.raises(BadSignature):
        verify_attestation(attestation, KEY, verify)


@pytest.mark.parametrize(
    ("payload_type", "payload"),
    [("application/json", PAYLOAD), (PAYLOAD_TYPE, b"{}"), (PAYLOAD_TYPE, b"\xff")],
    ids=["type", "fields", "encoding"],
)
def test_signed_payload_that_is_not_a_statement_is_rejected(payload_type, payload):
    with pytest.raises(UnsupportedPayload):
        verify_attestation(sign_envelope(payload_type, payload, "", SIGNER.sign), KEY, verify)


def test_statement_fields_of_a_later_version_are_ignored():
    payload = msgspec.json.encode({**json.loads(PAYLOAD), "new_field": 1})
    attestation = sign_envelope(PAYLOAD_TYPE, payload, "", SIGNER.sign)
    assert verify_attestation(attestation, KEY, verify) == STATEMENT
