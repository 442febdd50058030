"""Test cases that a task gives as a blob, and the cache of their case packs.

Many tasks share such a blob, so ``TaskParser`` validates it only for the first of them. It holds a JSON list,
which is then packed, or a pack that the grader has built, which the tasks use without a copy.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from cachetools import LRUCache

from accord.core.grading.case_pack import PackReader, is_pack
from accord.core.model.errors import Corrupt, Invalid, TooLarge
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import Content
from accord.core.model.spec import Case, CasePackRef, Spec, contents_in
from accord.core.model.task import ExplicitFields
from accord.core.model.units import format_size
from accord.gateway.api.intake.contents import PendingBlobs, is_blob_reference
from accord.gateway.api.intake.stored_blobs import StoredBlob
from accord.system.locks import KeyedLocks

MAX_CASE_LIST_BYTES = 4 << 20
MAX_COPIED_BYTES = 32 << 20
"""A short list whose files have more bytes is not packed, because the copy would count toward a quota."""
_SIGNATURE_BYTES = 64
"""This many bytes tell a pack from a JSON list."""
_MAX_CACHED_PACKS = 1024
_FIELDS_WITHOUT_EFFECT = frozenset({"source", "name", "labels"})
"""The fields of a task that affect neither the meaning of its test cases nor their validity."""


class StoredPack(msgspec.Struct, frozen=True):
    """A pack in a blob, which has the contents that a request's test cases name by digest."""

    blob: Content
    reader: PackReader


class CaseList(msgspec.Struct, frozen=True):
    """The test cases in a blob, in the form of a request. They are not validated yet."""

    cases: list[Any]
    pack: StoredPack | None = None
    """None if the blob holds a JSON list."""


class PackedCases(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a task takes from its list of test cases."""

    pack: CasePackRef
    defaults: Mapping[str, Any]
    """The fields of the request that the test cases imply, unless the request has them."""
    explicit: ExplicitFields


class UploadedCases:
    """Reads lists of test cases, and remembers their packs. All requests of a process share it.

    ``parse_json`` parses a list as strictly as a request body, and raises Invalid.
    """

    def __init__(self, parse_json: Callable[[bytes], object]) -> None:
        self._parse_json = parse_json
        self._lock = threading.Lock()
        self._packs: LRUCache[bytes, PackedCases] = LRUCache(_MAX_CACHED_PACKS)
        self._verified_packs: LRUCache[Digest, None] = LRUCache(_MAX_CACHED_PACKS)
        self._user_locks = KeyedLocks[UserName]()

    def get_user_lock(self, user: UserName) -> threading.Lock:
        """Return the lock to hold while a list of this user is in memory.

        It bounds the memory that small requests can claim, and lets concurrent tasks share one pack.
        """
        return self._user_locks[user]

    def download(self, blob: Content, blobs: PendingBlobs) -> CaseList:
        """Return the test cases in a blob. Raises Invalid, TooLarge, NotFound or Corrupt."""
        file = blobs.open_stored(blob)
        if is_pack(file.read_range(0, _SIGNATURE_BYTES)):
            reader = self._open_pack(blob, file)
            return CaseList([*map(_to_request, reader.tests.cases)], StoredPack(blob, reader))

        if blob.size > MAX_CASE_LIST_BYTES:
            limit = format_size(MAX_CASE_LIST_BYTES)
            raise TooLarge(f"cases is too large. At most {limit} are allowed.", field="cases")
        cases = self._parse_json(file.read_all())
        if not isinstance(cases, list):
            raise Invalid("The blob of cases must hold a JSON list. Upload one.", field="cases")
        return CaseList(cases)

    def _open_pack(self, blob: Content, file: StoredBlob) -> PackReader:
        """Return a client's pack. Raises Invalid unless it is intact, or executors would get the blame."""
        with self._lock:
            is_verified = blob.digest in self._verified_packs
        try:
            reader = PackReader(file.read_range, is_uploaded=True)
            if not is_verified:
                reader.verify_contents()
        except Corrupt as error:
            if "digest" in error.fields:  # the store has damaged it
                raise
            message = f"The blob of cases is not a valid pack. {error.message}"
            raise Invalid(message, field="cases") from error

        with self._lock:
            self._verified_packs[blob.digest] = None
        return reader

    def find_pack(
        self, key: bytes | None, blob: Content, blobs: PendingBlobs
    ) -> PackedCases | None:
        """Return the cached pack for a blob of test cases that was just found, unless it has been deleted."""
        with self._lock:
            packed = self._packs.get(key) if key else None
        if packed is None or packed.pack.content == blob:
            return packed
        return packed if blobs.is_stored(packed.pack.content) else None

    def add_pack(self, key: bytes | None, packed: PackedCases) -> None:
        if key:
            with self._lock:
                self._packs[key] = packed


def has_uploaded_cases(document: object) -> bool:
    return isinstance(document, dict) and is_blob_reference(document.get("cases"))


def make_cache_key(document: Mapping[str, Any], blobs: PendingBlobs, *, lax: bool) -> bytes | None:
    """Return a hash of all that affects a request's test cases, or None if it cannot be cached."""
    fields = {name: value for name, value in document.items() if name not in _FIELDS_WITHOUT_EFFECT}
    try:
        encoded = msgspec.json.encode([blobs.identity, lax, fields], order="sorted")
    except TypeError:  # a field is a file of a multipart request
        return None
    return hashlib.sha256(encoded).digest()


def should_pack(spec: Spec) -> bool:
    """Return whether the test cases of a JSON list go into a pack, instead of into each task.

    A pack hides the limits of each test case, against which ``delay_bound`` is checked.
    """
    if spec.case_pack:  # they are too many for a task
        return True
    sizes = {content.digest: content.size for _, content in contents_in(spec.cases)}
    return spec.redundancy.delay_bound is None and sum(sizes.values()) <= MAX_COPIED_BYTES


def _to_request(case: Case) -> dict[str, Any]:
    """Return a pack's test case as a request would give it. Its contents remain structs."""
    limits = msgspec.structs.asdict(case.limits) if case.limits else None
    return msgspec.structs.asdict(case) | {"limits": limits}
