"""Caches the result of each step of a user's image builds, so that later builds skip identical steps.

An entry is a snapshot that expires. Its ID is a hash of the pool, the base and all steps up to its own.
"""

from __future__ import annotations

import contextlib
import hashlib

import msgspec

from accord.apps.workspaces.gateway.services import find_snapshot
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import BUILD_CACHE_NAME, Setup, Snapshot
from accord.core.model.errors import Invalid, NotFound, StorageFull
from accord.core.model.ids import UserName
from accord.gateway.http.auth import Services

CACHE_TTL_SECONDS = 7 * 86400.0


def derive_key(previous_key: str, step: object) -> str:
    """Return the key of the state after ``step``, which is any value that msgspec can encode."""
    return hashlib.sha256(msgspec.msgpack.encode((previous_key, step), order="sorted")).hexdigest()


class BuildCache:
    """One user's cached build steps.

    ``template`` names what is being built. Each entry is tagged with the template that used it last,
    and is deleted with that template.
    """

    def __init__(self, services: Services, user: UserName, template: str) -> None:
        self._services = services
        self._channel = services.judicator.channel
        self._user = user
        self._template = template
        self.used_keys: list[str] = []

    def find(self, key: str) -> Setup | None:
        """Return an entry, and renew it. Return None if there is none, or if its files are damaged."""
        entry = find_snapshot(self._services, self._user, BUILD_CACHE_NAME, key)
        if entry is None:
            return None
        try:
            self.put(key, entry.setup)
        except NotFound:
            return None
        return entry.setup

    def put(self, key: str, setup: Setup) -> None:
        """Store an entry, if the user's limits have room for it. Raises NotFound if a blob is missing."""
        now = self._services.clock.now()
        entry = Snapshot(
            user=self._user,
            name=BUILD_CACHE_NAME,
            id=key,
            tags=(self._template,),
            setup=setup,
            created_at=now,
            expires_at=now + CACHE_TTL_SECONDS,
        )
        with contextlib.suppress(Invalid, StorageFull):  # the next build repeats the step
            self._channel.call(WorkspaceCalls.put_snapshot, entry)
            self.used_keys.append(key)
