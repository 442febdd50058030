"""Verifies OpenID Connect ID tokens, for both single sign-on and LTI, which uses the same format."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, cast

from authlib.oidc.core import CodeIDToken
from joserfc import jws, jwt
from joserfc.errors import BadSignatureError, InvalidKeyIdError, JoseError
from joserfc.jwk import KeySet

from accord.apps.sign_in.http import fetch_json
from accord.apps.sign_in.single_use import SingleUseValues
from accord.core.model.errors import Forbidden, Unavailable
from accord.core.model.serialization import encode
from accord.ports.clock import Clock

CLOCK_SKEW_SECONDS = 60
MAX_TOKEN_AGE_SECONDS = 600
"""Tokens older than this are refused whatever their ``exp``, so a nonce must be remembered only
this long.
"""
KEYS_TTL_SECONDS = 300.0
"""A key that its issuer has withdrawn is accepted for at most this long."""
MIN_REFETCH_SECONDS = 5.0
"""Forged tokens cause at most one request for the keys in this time."""
_MAX_CLAIM_DEPTH = 32
"""The deepest nesting of a token's claims. The nesting that the JSON parser accepts depends on the
version of Python.
"""
_MAX_CONCURRENT_CALLS = 32
_REGISTRY = jws.JWSRegistry(
    algorithms=[f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512)],
    strict_check_header=False,  # providers add their own parameters
)
"""Only public-key signature algorithms are accepted: neither ``none`` nor an HMAC with a public key
as its secret.
"""
_call_slots = threading.BoundedSemaphore(_MAX_CONCURRENT_CALLS)


@contextmanager
def limit_concurrency() -> Iterator[None]:
    """Raise Unavailable if many sign-ins are in progress. Anyone can start one, and each holds a thread."""
    if not _call_slots.acquire(blocking=False):
        raise Unavailable("Too many people are signing in. Try again in a moment.")
    try:
        yield
    finally:
        _call_slots.release()


def refusal(reason: str) -> Forbidden:
    """Return the error for an ID token that is not accepted. ``reason`` may quote the token."""
    reason = reason.encode(errors="backslashreplace").decode()
    return Forbidden(
        f"The ID token was refused: {reason}. Start again. If that fails too, tell an administrator."
    )


def _check_nesting(value: object, depth: int = 0) -> None:
    if depth > _MAX_CLAIM_DEPTH:
        raise refusal("its claims are nested too deeply")
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            _check_nesting(item, depth + 1)


class IdTokenVerifier:
    """Verifies the tokens of one issuer for one client. Thread-safe."""

    def __init__(self, issuer: str, client_id: str, nonces: SingleUseValues, clock: Clock) -> None:
        self._issuer = issuer
        self._client_id = client_id
        self._nonces = nonces
        self._clock = clock
        self._lock = threading.Lock()
        self._keys: KeySet | None = None
        self._fetched_at = self._refetched_at = -math.inf

    def verify(self, id_token: str, keys_url: str, nonce: str) -> dict[str, Any]:
        """Return the claims of a token, which is accepted only once. Raises Forbidden or Unavailable."""
        now = self._clock.now()
        try:
            token = self._decode(id_token, keys_url)
            _check_nesting(token.claims)
            encode(token.claims)  # JSON allows lone surrogates and huge numbers; the store does not
            claims = CodeIDToken(
                token.claims,
                token.header,
                {"iss": {"value": self._issuer}, "sub": {"essential": True}},
                {"client_id": self._client_id, "nonce": nonce},
            )
            claims.validate(int(now), CLOCK_SKEW_SECONDS)
        except JoseError as error:
            raise refusal(f"{error.error} {error.description or ''}"[:200].strip()) from error
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise refusal("it is malformed") from error

        if claims["iss"] != self._issuer or not claims["sub"]:
            raise refusal("it names no user of this issuer")
        if claims["iat"] < now - MAX_TOKEN_AGE_SECONDS:
            raise refusal("it is too old")
        if not self._nonces.add(nonce, MAX_TOKEN_AGE_SECONDS + 2 * CLOCK_SKEW_SECONDS):
            raise refusal("it has been used before")
        return dict(claims)

    def _decode(self, id_token: str, keys_url: str) -> jwt.Token:
        with suppress(InvalidKeyIdError, BadSignatureError):  # the issuer may have a new key
            return jwt.decode(id_token, self._get_keys(keys_url), registry=_REGISTRY)
        return jwt.decode(id_token, self._get_keys(keys_url, refetch=True), registry=_REGISTRY)

    def _get_keys(self, url: str, *, refetch: bool = False) -> KeySet:
        with self._lock:
            now = self._clock.monotonic()
            refetch = refetch and now >= self._refetched_at + MIN_REFETCH_SECONDS
            if refetch:
                self._refetched_at = now
            if refetch or self._keys is None or now >= self._fetched_at + KEYS_TTL_SECONDS:
                try:
                    self._keys = KeySet.import_key_set(cast(Any, fetch_json(url)))
                except (JoseError, KeyError, TypeError, ValueError) as error:
                    raise Unavailable(
                        f"{url} has no usable keys. Tell an administrator."
                    ) from error
                self._fetched_at = now
            return self._keys
