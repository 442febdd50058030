"""Decides which account a person gets when they sign in with a verified email address.

A *newcomer* arrives from one issuer with an address that is known only from others.

An organization can give an address to somebody else. One issuer reveals that by naming another subject, but
the subjects of two issuers cannot be compared. So a person from a second issuer joins the address's account
only after the first issuer has confirmed that the address still belongs to that account.
"""

from __future__ import annotations

import msgspec

from accord.core.model.errors import Forbidden
from accord.core.model.ids import UserName, is_email_name
from accord.core.model.serialization import Decoder, encode
from accord.core.model.user import hash_token
from accord.judicator.records.versioned import scan_all, update_value
from accord.ports.store import Store

_HOLDER_PREFIX = "identity-address/"
"""The prefix of the store keys ``ADDRESS/ISSUER_HASH``, which record who first had the address at
that issuer.
"""
_STATE_PREFIX = "identity-address-state/"
"""The prefix of the store keys that hold the ``_AddressState`` of each address."""
_CONFIRMATION_TTL_SECONDS = 3600.0
_DECISION_TTL_SECONDS = 30 * 86400.0


class Person(msgspec.Struct, frozen=True, kw_only=True):
    """What an issuer says about someone."""

    issuer: str
    subject: str
    name: str = ""
    verified_email: str = ""

    @property
    def key(self) -> str:
        return hash_token(f"{self.issuer}\n{self.subject}")

    @property
    def address(self) -> str:
        """The verified address as a user name, or "" if it cannot be one."""
        lowered = self.verified_email.lower()
        # The original must be ASCII, because the Kelvin sign becomes "k" in lower case.
        return lowered if self.verified_email.isascii() and is_email_name(lowered) else ""


class _AddressState(msgspec.Struct, frozen=True, kw_only=True):
    """The latest sign-in with an address, and the newcomer who is waiting for confirmation.

    The next sign-in of the account's owner provides that confirmation.
    """

    user: str = ""
    issuer: str = ""
    subject: str = ""
    newcomer: str = ""
    """The ``Person.key`` of the last person who was refused."""
    confirmed_until: float = 0.0
    """Until this time, the newcomer gets the account of ``user``."""
    decided_until: float = 0.0
    """Until this time, an administrator's decision applies to the next newcomer."""
    is_reassigned: bool = False
    """The administrator's decision: True if the next newcomer is another person."""


_decode_state = Decoder(_AddressState)


class Addresses:
    """The holders of verified addresses."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def is_held_elsewhere(self, person: Person) -> bool:
        """Return whether only other issuers have named a holder of the person's address."""
        keys = [entry.name for entry in scan_all(self._store, f"{_HOLDER_PREFIX}{person.address}/")]
        return bool(keys) and _make_holder_key(person) not in keys

    def claim(self, person: Person) -> str | None:
        """Return the account that a new person's address leads to, or None if they need a separate one.

        Raises Forbidden if another issuer must confirm the address first.
        """
        if not person.address:
            return None
        user = self._join(person) if self.is_held_elsewhere(person) else person.address
        # Record the person as the holder only if they get the account that is named after the
        # address. Otherwise store a placeholder, so that repeating the claim cannot give them that
        # account.
        value = person.key.encode() if user == person.address else b"-"
        holder = self._store.put_if_absent(_make_holder_key(person), value)
        return user if holder == value else None

    def _join(self, person: Person) -> str | None:
        stored = self._store.get_value(_STATE_PREFIX + person.address)
        state = _decode_state(stored) if stored else _AddressState()
        now = self._store.now()
        if now < state.decided_until:
            self._update(person.address, decided_until=0.0)
            return None if state.is_reassigned else state.user or person.address
        is_confirmed = state.newcomer == person.key and now < state.confirmed_until
        if is_confirmed or state.subject == person.subject:
            return state.user
        self._update(person.address, newcomer=person.key, confirmed_until=0.0)
        raise Forbidden(
            f"{person.address} already has an account here. To show that it is yours, sign in once through "
            f"{state.issuer or 'the LMS or single sign-on that created it'}, then try this again. If you "
            f"cannot, ask an administrator to run: accord admin confirm-address {person.address} --data DIR"
        )

    def record_sign_in(self, person: Person, user: UserName) -> None:
        """Record that the person's issuer has just confirmed their address."""
        if person.address:
            self._update(
                person.address,
                user=user,
                issuer=person.issuer,
                subject=person.subject,
                confirmed_until=self._store.now() + _CONFIRMATION_TTL_SECONDS,
            )

    def decide(self, address: str, *, is_reassigned: bool) -> bool:
        """Record an administrator's decision on the next newcomer. Return False if nobody has the address."""
        if not self._store.scan_prefix(f"{_HOLDER_PREFIX}{address}/", limit=1):
            return False
        until = self._store.now() + _DECISION_TTL_SECONDS
        self._update(address, decided_until=until, is_reassigned=is_reassigned)
        return True

    def _update(self, address: str, **fields: object) -> None:
        def change(stored: bytes | None) -> tuple[bytes, None]:
            state = _decode_state(stored) if stored else _AddressState()
            return encode(msgspec.structs.replace(state, **fields)), None

        update_value(self._store, _STATE_PREFIX + address, change, subject="account")


def _make_holder_key(person: Person) -> str:
    return f"{_HOLDER_PREFIX}{person.address}/{hash_token(person.issuer)}"
