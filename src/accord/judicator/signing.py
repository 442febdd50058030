"""Ed25519 signing with the cluster's key (the ``Signer`` port), verification, and PEM encoding."""

from __future__ import annotations

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key

from accord.core.model.errors import Corrupt, Invalid
from accord.judicator.state.versioned import update_value
from accord.ports.store import KeyValueStore

SEED_STORE_KEY = "cluster-key"


class StoreSigner:
    """Signs with a key whose seed is in the store. It is read each time, because it may be rotated."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    @property
    def public_key(self) -> bytes:
        return self._load_or_create_key().public_key().public_bytes_raw()

    def sign(self, data: bytes) -> bytes:
        return self._load_or_create_key().sign(data)

    def rotate(self) -> None:
        """Replace the key for all judicators. Raises Unavailable."""
        seed = _generate_seed()
        update_value(self._store, SEED_STORE_KEY, lambda _: (seed, None), subject="key")

    def _load_or_create_key(self) -> Ed25519PrivateKey:
        seed = self._store.get_value(SEED_STORE_KEY)
        if seed is None:
            seed = self._store.put_if_absent(SEED_STORE_KEY, _generate_seed())
        return _key_from_seed(seed)


def _generate_seed() -> bytes:
    return Ed25519PrivateKey.generate().private_bytes_raw()


def _key_from_seed(seed: bytes) -> Ed25519PrivateKey:
    try:
        return Ed25519PrivateKey.from_private_bytes(seed)
    except ValueError:
        raise Corrupt(f"The stored value {SEED_STORE_KEY} is not an Ed25519 seed.") from None


def verify(key: bytes, signature: bytes, data: bytes) -> bool:
    """Return whether the signature of ``data`` is valid for a raw public key. Never raises."""
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, data)
    except (InvalidSignature, ValueError):
        return False
    return True


def public_key_to_pem(key: bytes) -> bytes:
    """Encode a raw Ed25519 public key as a PEM SubjectPublicKeyInfo."""
    public_key = Ed25519PublicKey.from_public_bytes(key)
    return public_key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def public_key_from_pem(pem: bytes) -> bytes:
    """Return the raw key. Raises Invalid unless ``pem`` contains an Ed25519 public key."""
    try:
        public_key = load_pem_public_key(pem)
    except (ValueError, UnsupportedAlgorithm) as error:
        raise Invalid("This is not a public key in PEM format.") from error
    if not isinstance(public_key, Ed25519PublicKey):
        raise Invalid("This is not an Ed25519 public key.")
    return public_key.public_bytes_raw()
