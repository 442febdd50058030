"""The remote calls for environments: put, list, delete.

An environment is a key-value entry in the store that references blobs. Tasks reference them directly,
so replacing an environment does not affect them.
"""

from __future__ import annotations

from collections.abc import Iterator

from accord.core.model import ids
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import Digest, UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import Environment, Environments
from accord.judicator.context import JudicatorContext
from accord.judicator.state.versioned import update_value
from accord.ports.judicator import EnvironmentCalls
from accord.ports.store import KeyValueStore

ENVIRONMENT_KEY_PREFIX = "env/"
"""The full key is ``env/USER/NAME``."""
MAX_ENVIRONMENTS_PER_USER = 1000
_SCAN_PAGE_SIZE = 1000

_decode_environment = Decoder(Environment)


class EnvironmentHandler(EnvironmentCalls):
    """Handles the remote calls for environments."""

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._blobs = context.blobs

    def put_environment(self, user: UserName, environment: Environment) -> None:
        ids.validate_name(environment.name)
        if (
            sum(existing.name != environment.name for existing in self.environments(user).all)
            >= MAX_ENVIRONMENTS_PER_USER
        ):
            raise Invalid(
                f"You can have {MAX_ENVIRONMENTS_PER_USER} environments. Delete one first.",
                field="name",
            )
        if (environment.archive is None) == (environment.image is None):
            raise Invalid("An environment has either packages or an image.", field="image")
        for blob in environment.contents:
            # Also restarts its grace period.
            if self._blobs.size_for(blob.digest, user) != blob.size:
                raise NotFound(
                    f"There is no blob {blob.digest}. Upload it first.", digest=blob.digest
                )
        self._set_or_delete(user, environment.name, encode(environment))

    def environments(self, user: UserName) -> Environments:
        entries = self._store.scan_prefix(
            f"{ENVIRONMENT_KEY_PREFIX}{user}/", "", MAX_ENVIRONMENTS_PER_USER
        )
        return Environments(all=tuple(_decode_environment(entry.value) for entry in entries))

    def delete_environment(self, user: UserName, name: str) -> None:
        if self._store.get_value(f"{ENVIRONMENT_KEY_PREFIX}{user}/{name}") is None:
            raise NotFound(f"There is no environment {name}.", name=name)
        self._set_or_delete(user, name, None)

    def _set_or_delete(self, user: UserName, name: str, value: bytes | None) -> None:
        key = f"{ENVIRONMENT_KEY_PREFIX}{user}/{name}"
        update_value(self._store, key, lambda _: (value, None), subject="environment")


def environment_blobs(store: KeyValueStore) -> Iterator[Digest]:
    """Yield the blobs that environments reference, which the file deleter must keep."""
    last_key = ""
    while entries := store.scan_prefix(ENVIRONMENT_KEY_PREFIX, last_key, _SCAN_PAGE_SIZE):
        for entry in entries:
            yield from (blob.digest for blob in _decode_environment(entry.value).contents)
        last_key = entries[-1].name
