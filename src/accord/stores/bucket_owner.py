"""Decides whether a server may delete objects from its S3 bucket. A copy of the server must not.

A copied database names the same objects as the original. Two checks tell the servers apart:

* The database records where the data directory of each judicator is. A copy of the
  files has another machine id, inode or path.
* The owner keeps advancing a timestamp, first in its database and then in the bucket. If a server's
  database has an older timestamp than the bucket, the server is a disk image of the owner or a
  former owner.
"""

from __future__ import annotations

from contextlib import suppress
from io import BytesIO
from pathlib import Path

import msgspec
from msgspec.structs import replace

from accord.core.model.errors import Unavailable
from accord.core.model.serialization import Decoder, encode
from accord.ports.store import Store
from accord.stores.s3 import KEY_PREFIX, Bucket
from accord.system.clock import SystemIds

RENEW_OWNER_SECONDS = 60
_OWNER_KEY = KEY_PREFIX + "owner"
_MAX_TIMESTAMP_BYTES = 20


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """Where a judicator's data is."""

    node: str
    """The judicator's name in a cluster; empty on a single machine."""
    directory_id: str


def identify_place(node: str, directory: Path) -> Place:
    """Return an identity of the directory that stays the same across reboots and new containers,
    but differs for a copy.
    """
    machine_id = ""
    with suppress(OSError):  # most containers have none
        machine_id = Path("/etc/machine-id").read_text(encoding="utf-8").strip()
    inode = directory.stat().st_ino if directory.exists() else 0
    return Place(node=node, directory_id=f"{machine_id}:{inode}:{directory.resolve()}")


class _Owner(msgspec.Struct, frozen=True, kw_only=True):
    object_name: str
    """The object that holds the timestamp. Servers that share a prefix each have their own."""
    renewed_at: int
    directory_ids: dict[str, str]
    """The ``directory_id`` of each judicator, by name."""


_read_owner = Decoder(_Owner)


class BucketOwnership:
    """One judicator's view of who owns the objects that ``store`` names. Methods raise Unavailable."""

    def __init__(self, bucket: Bucket, store: Store, place: Place) -> None:
        self._bucket = bucket
        self._store = store
        self._place = place

    def _load(self) -> _Owner | None:
        document = self._store.get_value(_OWNER_KEY)
        return _read_owner(document) if document else None

    def _swap(self, new: _Owner, old: _Owner | None) -> bool:
        return self._store.compare_and_swap(_OWNER_KEY, encode(new), encode(old) if old else None)

    def _read_timestamp(self, object_name: str) -> int:
        content = self._bucket.read(object_name, 0, _MAX_TIMESTAMP_BYTES)
        return int(content) if content.isdigit() else 0

    def _write_timestamp(self, owner: _Owner) -> None:
        self._bucket.upload(owner.object_name, BytesIO(b"%d" % owner.renewed_at))

    def claim(self) -> None:
        """Make this server the owner, and end the ownership of the server that it was copied from."""
        while True:
            old = self._load()
            name = old.object_name if old else f"owner.{SystemIds().random_string()}"
            owner = _Owner(
                object_name=name,
                renewed_at=max(int(self._store.now()), self._read_timestamp(name)) + 1,
                directory_ids={self._place.node: self._place.directory_id},
            )
            if self._swap(owner, old):
                self._write_timestamp(owner)
                return

    def register(self) -> None:
        """Record this judicator's place, unless its name has one already."""
        while (owner := self._load()) and self._place.node not in owner.directory_ids:
            directory_ids = {**owner.directory_ids, self._place.node: self._place.directory_id}
            self._swap(replace(owner, directory_ids=directory_ids), owner)

    def renew(self) -> str:
        """Keep the ownership. Return why this server is not the owner, or an empty string if it is."""
        self.register()
        owner = self._load()
        if owner is None:
            return "no owner is recorded"
        if owner.directory_ids.get(self._place.node) != self._place.directory_id:
            return "its data directory was copied, moved or replaced"
        if self._read_timestamp(owner.object_name) > owner.renewed_at:
            return "another copy of its data has used the bucket since"
        renewed = replace(owner, renewed_at=int(self._store.now()))
        if renewed.renewed_at >= owner.renewed_at + RENEW_OWNER_SECONDS and self._swap(
            renewed, owner
        ):
            with suppress(Unavailable):
                # A full bucket refuses this write. The server must stay the owner, so that it can
                # free space.
                self._write_timestamp(renewed)
        return ""
