"""Ed25519 signing with the cluster's key (the ``Signer`` port), and verification."""

from __future__ import annotations

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from accord.core.model.errors import Corrupt
from accord.ports.store import KeyValueStore

SEED_STORE_KEY = "cluster-key"


class StoreSigner:
    """Signs with a key whose seed is in the store. All judicators use the first seed that was stored."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self._key: Ed25519PrivateKey | None = None

    @property
    def public_key(self) -> bytes:
        return self._load_or_create_key().public_key().public_bytes_raw()

    def sign(self, data: bytes) -> bytes:
        return self._load_or_create_key().sign(data)

    def _load_or_create_key(self) -> Ed25519PrivateKey:
        if self._key is None:
            new_seed = Ed25519PrivateKey.generate().private_bytes_raw()
            self._key = _key_from_seed(self._store.put_if_absent(SEED_STORE_KEY, new_seed))
        return self._key


def _key_from_seed(seed: bytes) -> Ed25519PrivateKey:
    try:
        return Ed25519PrivateKey.from_private_bytes(seed)
    except ValueError:
        raise Corrupt(f"The stored value {SEED_STORE_KEY} is not an Ed25519 seed.") from None


def verify(key: bytes, signature: bytes, data: bytes) -> bool:
    """Return whether ``signature`` is valid for ``data`` under a raw public key. False for a malformed
    key.
    """
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, data)
    except (InvalidSignature, ValueError):
        return False
    return True
