"""The remote calls for environments and installed toolchains: put, list, delete.

The store keeps each environment as a key-value entry that references blobs. A task references those blobs
directly, so replacing an environment does not affect existing tasks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from accord.core.model import ids
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.installations import Installation, Installations
from accord.core.model.result import Content
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import Environment, Environments
from accord.core.model.user import StorageStep
from accord.judicator.context import JudicatorContext
from accord.judicator.records.dependency_files import (
    FILE_LIST_KEY_PREFIX,
    read_file_list_references,
)
from accord.judicator.records.storage_kinds import StorageKind
from accord.judicator.records.toolchains import INSTALLATIONS_KEY, read_toolchain_references
from accord.judicator.records.versioned import scan_all, update_value
from accord.ports.judicator import EnvironmentCalls
from accord.ports.store import KeyValue, KeyValueStore, ReferenceReaders, ValueReferences

ENVIRONMENT_KEY_PREFIX = "env/"
"""The prefix of environments' keys in the store. The full key is ``env/USER/NAME``."""
MAX_ENVIRONMENTS_PER_USER = 1000
MAX_BYTES_PER_USER = 8 << 20
"""The size limit for one user's environment entries, which hold an image's variables and digests
but not its layers.
"""
MAX_PAGE_SIZE = 100
MAX_PAGE_BYTES = 64 << 10
"""A page of environments is limited both in number and in bytes, because decoding takes time in
proportion to the bytes.
"""

_decode_environment = Decoder(Environment)


class EnvironmentHandler(EnvironmentCalls):
    """Handles the remote calls for environments."""

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._blobs = context.blobs
        self._storage = context.storage
        self._toolchains = context.toolchains

    def put_environment(self, user: UserName, environment: Environment) -> None:
        ids.validate_name(environment.name)
        key = _key(user, environment.name)
        document = encode(environment)

        sizes = {entry.name: len(entry.value) for entry in scan_all(self._store, _key(user, ""))}
        growth = len(document) - sizes.pop(key, 0)
        if len(sizes) >= MAX_ENVIRONMENTS_PER_USER or (
            growth > 0 and sum(sizes.values()) + len(document) > MAX_BYTES_PER_USER
        ):
            raise Invalid(
                f"You can have {MAX_ENVIRONMENTS_PER_USER} environments, with "
                f"{MAX_BYTES_PER_USER >> 20} MiB of variables and digests. Delete one first.",
                field="name",
            )

        if (environment.archive is None) == (environment.image is None):
            raise Invalid("An environment has either packages or an image.", field="image")
        if environment.image and environment.image.repository:
            raise Invalid(
                "Tasks cannot use an image whose layers are in a registry. Upload its base image, and "
                "build again: accord env create NAME --image REFERENCE",
                field="image",
            )

        self._require_blobs(user, environment.contents)
        if growth > 0:
            self._storage.charge(user, growth)
        self._set_or_delete(key, document)

    def environments(self, user: UserName) -> Environments:
        return self.find_environments(user, "", "")

    def find_environments(self, user: UserName, name: str, cursor: str) -> Environments:
        if name:
            stored = self._store.get_value(_key(user, name))
            return Environments(all=(_decode_environment(stored),) if stored else ())
        page: list[Environment] = []
        size = 0
        for entry in scan_all(self._store, _key(user, ""), _key(user, cursor), MAX_PAGE_SIZE // 4):
            if len(page) >= MAX_PAGE_SIZE or size >= MAX_PAGE_BYTES:
                return Environments(all=tuple(page), next=page[-1].name)
            page.append(_decode_environment(entry.value))
            size += len(entry.value)
        return Environments(all=tuple(page))

    def delete_environment(self, user: UserName, name: str) -> None:
        if self._store.get_value(_key(user, name)) is None:
            raise NotFound(f"There is no environment {name}. See: accord env list", name=name)
        self._set_or_delete(_key(user, name), None)

    def put_toolchain(self, user: UserName, installation: Installation) -> None:
        self._require_blobs(user, installation.toolchain.layers)
        self._toolchains.update(lambda installations: installations.add(installation))

    def list_toolchains(self) -> Installations:
        return self._toolchains.read()

    def delete_toolchain(self, reference: str) -> None:
        def remove(installations: Installations) -> Installations:
            if not (removed := installations.find(reference)):
                raise NotFound(
                    f"No toolchain {reference[:100]} is installed. See: accord language list"
                )
            remaining = tuple(entry for entry in installations.all if entry not in removed)
            removed_at = {entry.toolchain.digest: self._store.now() for entry in removed}
            return Installations(remaining, {**installations.removed_at, **removed_at})

        self._toolchains.update(remove)

    def _require_blobs(self, user: UserName, blobs: Iterable[Content]) -> None:
        """Postpone the garbage collection of the user's blobs. Raises NotFound if one is missing."""
        for blob in blobs:
            if self._blobs.size_for(blob.digest, user) != blob.size:
                raise NotFound(
                    f"There is no blob {blob.digest}. Upload it first.", digest=blob.digest
                )

    def _set_or_delete(self, key: str, value: bytes | None) -> None:
        update_value(self._store, key, lambda _: (value, None), subject="environment")


def _key(user: UserName, name: str) -> str:
    return f"{ENVIRONMENT_KEY_PREFIX}{user}/{name}"


def environment_bytes(store: KeyValueStore) -> Counter[UserName]:
    """Return the total size of the entries in bytes, by user."""
    usage: Counter[UserName] = Counter()
    for entry in scan_all(store, ENVIRONMENT_KEY_PREFIX):
        usage[UserName(entry.name.split("/")[1])] += len(entry.value)
    return usage


def describe_environment_storage(store: KeyValueStore) -> StorageKind:
    """Return how environments count toward a quota, and how to delete them."""
    return StorageKind(
        name="environments",
        count_bytes=lambda: environment_bytes(store),
        prefix=ENVIRONMENT_KEY_PREFIX,
        steps=(
            StorageStep("To list them", "accord env list"),
            StorageStep("To delete one", "accord env delete NAME"),
        ),
    )


def _read_references(pair: KeyValue) -> ValueReferences:
    user = UserName(pair.name.split("/")[1])
    environment = _decode_environment(pair.value)
    digests = [blob.digest for blob in environment.contents]
    return ValueReferences(user, digests, f"environment {environment.name} of {user}")


REFERENCE_READERS: ReferenceReaders = {
    ENVIRONMENT_KEY_PREFIX: _read_references,
    FILE_LIST_KEY_PREFIX: read_file_list_references,
    INSTALLATIONS_KEY: read_toolchain_references,
}
"""The kernel's key-value pairs that need blobs."""
