"""The cluster's signing key: creation, storage, signatures and PEM encoding."""

from __future__ import annotations

from functools import partial

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
)

from accord.core.model.errors import Corrupt, Invalid
from accord.judicator.signing import (
    SEED_STORE_KEY,
    StoreSigner,
    public_key_from_pem,
    public_key_to_pem,
    verify,
)
from tests.support.clock import FakeClock
from tests.support.concurrency import run_concurrently
from tests.support.memory.store import MemoryStore


@pytest.fixture
def store():
    return MemoryStore(FakeClock())


def test_signature_is_valid_only_for_its_message_and_key(store):
    signer, other = StoreSigner(store), StoreSigner(MemoryStore(FakeClock()))
    signature = signer.sign(b"message")
    assert verify(signer.public_key, signature, b"message")
    assert not verify(signer.public_key, signature, b"massage")
    assert not verify(signer.public_key, other.sign(b"message"), b"message")
    assert not verify(other.public_key, signature, b"message")


@pytest.mark.parametrize("key", [b"", b"x" * 31, b"x" * 33])
def test_malformed_key_or_signature_does_not_verify(store, key):
    signer = StoreSigner(store)
    assert not verify(key, signer.sign(b"a"), b"a")
    assert not verify(signer.public_key, key, b"a")


def test_signers_on_one_store_share_a_key(store):
    signers = [StoreSigner(store) for _ in range(8)]
    assert len(set(run_concurrently([partial(getattr, s, "public_key") for s in signers]))) == 1
    assert StoreSigner(store).sign(b"a") == signers[0].sign(b"a")


def test_key_is_created_lazily(store):
    StoreSigner(store)
    assert store.put_if_absent(SEED_STORE_KEY, b"") == b""


def test_corrupt_seed_is_reported_without_revealing_it(store):
    store.put_if_absent(SEED_STORE_KEY, b"secret, not a seed")
    with pytest.raises(Corrupt, match="cluster-key") as caught:
        StoreSigner(store).sign(b"a")
    assert "secret" not in caught.value.message


def test_repr_does_not_reveal_the_seed(store):
    signer = StoreSigner(store)
    signer.sign(b"a")
    seed = store.put_if_absent(SEED_STORE_KEY, b"")
    assert len(seed) == 32
    for text in (repr(signer), str(vars(signer))):
        assert seed.hex() not in text
        assert repr(seed) not in text


# The example in RFC 8410, section 10.1.
RAW_KEY = bytes.fromhex("19bf44096984cdfe8541bac167dc3b96c85086aa30b6b6cb0c5c38ad703166e1")
PEM = b"""-----BEGIN PUBLIC KEY-----
MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=
-----END PUBLIC KEY-----
"""


def test_pem_matches_the_rfc_example():
    assert public_key_to_pem(RAW_KEY) == PEM
    assert public_key_from_pem(PEM) == RAW_KEY
    assert public_key_from_pem(PEM.replace(b"\n", b"\r\n")) == RAW_KEY


@pytest.mark.parametrize(
    "pem",
    [
        b"",
        PEM[:-40],
        PEM.replace(b"PUBLIC", b"PRIVATE"),
        X25519PublicKey.from_public_bytes(RAW_KEY).public_bytes(
            Encoding.PEM, PublicFormat.SubjectPublicKeyInfo
        ),
    ],
    ids=["empty", "truncated", "private", "x25519"],
)
def test_pem_without_an_ed25519_public_key_is_rejected(pem):
    with pytest.raises(Invalid, match="public key"):
        public_key_from_pem(pem)


def test_rotation_applies_to_all_signers_at_once(store):
    signer = StoreSigner(store)
    old_key = signer.public_key
    StoreSigner(store).rotate()
    assert not verify(old_key, signer.sign(b"data"), b"data")
    assert verify(signer.public_key, signer.sign(b"data"), b"data")
