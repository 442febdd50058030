"""Environments as users see them: put, list, delete.

An environment is a kept value of the store that names a blob. Tasks name the blob themselves, so they do not
change with it.
"""

from __future__ import annotations

from collections.abc import Iterator

from accord.core.model import ids
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import Digest, UserName
from accord.core.model.serialization import Reader, encode
from accord.core.model.spec import Environment, Environments
from accord.judicator.context import Shared
from accord.judicator.state.versioned import update_value
from accord.ports.judicator import EnvironmentCalls
from accord.ports.store import KeyValueStore

ENVIRONMENTS = "env/"
"""Where the store keeps them: below it by user, then by name."""
MOST = 1000
"""Environments of one user."""
_PAGE = 1000

_read = Reader(Environment)


class EnvironmentService(EnvironmentCalls):
    """See the module's docstring."""

    def __init__(self, shared: Shared) -> None:
        self._store = shared.store
        self._blobs = shared.blobs

    def put_environment(self, user: UserName, new: Environment) -> None:
        """See the port."""
        ids.name(new.name)
        if sum(one.name != new.name for one in self.environments(user).all) >= MOST:
            raise Invalid(f"You can have {MOST} environments. Delete one first.", field="name")
        digest = new.archive.digest
        if self._blobs.size_for(digest, user) != new.archive.size:  # this renews its grace, too
            raise NotFound(f"There is no blob {digest}. Upload it first.", digest=digest)
        self._replace(user, new.name, encode(new))

    def environments(self, user: UserName) -> Environments:
        """See the port."""
        found = self._store.kept_below(f"{ENVIRONMENTS}{user}/", "", MOST)
        return Environments(all=tuple(_read(one.value) for one in found))

    def delete_environment(self, user: UserName, name: str) -> None:
        """See the port."""
        if self._store.kept(f"{ENVIRONMENTS}{user}/{name}") is None:
            raise NotFound(f"There is no environment {name}.", name=name)
        self._replace(user, name, None)

    def _replace(self, user: UserName, name: str, value: bytes | None) -> None:
        key = f"{ENVIRONMENTS}{user}/{name}"
        update_value(self._store, key, lambda _: (value, None), subject="environment")


def environment_blobs(store: KeyValueStore) -> Iterator[Digest]:
    """Yield the blobs that environments name, which must not be swept."""
    after = ""
    while found := store.kept_below(ENVIRONMENTS, after, _PAGE):
        yield from (_read(one.value).archive.digest for one in found)
        after = found[-1].name
