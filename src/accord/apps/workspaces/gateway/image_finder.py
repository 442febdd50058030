"""How a gateway gets from a reference to an image.

For a workspace, an executor of its pool asks the registry, because only executors have credentials. An
autograder's image is copied into the store instead, so that no grade depends on a registry.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterator, Sequence

import msgspec
from msgspec.structs import replace

from accord.apps.workspaces.gateway.session import OUTAGE_TIMEOUT_SECONDS, rebuild_error
from accord.apps.workspaces.images.references import Reference, parse_reference
from accord.apps.workspaces.images.registry import Repository
from accord.apps.workspaces.interface import RelayCalls, WorkspaceCalls
from accord.apps.workspaces.model import owner_key
from accord.apps.workspaces.protocol import READ_WAIT_SECONDS, Call, CallState, Resolve
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import Unavailable
from accord.core.model.ids import UserName
from accord.core.model.images import count_manifest_layers
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import Environment, Image
from accord.core.scheduling.executor import select_pool_executors
from accord.gateway.api.blobs import BlobUpload
from accord.gateway.http.auth import Services

_COPY_PREFIX = "pulled-"
_MAX_STEM_CHARS = 48
"""With the prefix and a digest, this makes the longest name that an environment can have."""
_RETRY_SECONDS = 0.2


class ImageFinder:
    """Finds images for a user's work. ``check_wanted`` is called often, and raises to cancel.

    An environment that was created from the same reference takes precedence over the registry. The methods
    raise Invalid, NotFound, PullFailed and Unavailable.
    """

    def __init__(
        self,
        services: Services,
        user: UserName,
        courses: Sequence[str],
        check_wanted: Callable[[], None],
    ) -> None:
        self._services = services
        self._judicator = services.judicator
        self._clock = services.clock
        self._user = user
        self._courses = courses
        self._check_wanted = check_wanted

    @functools.cached_property
    def _pool(self) -> str:
        return self._judicator.pool_assignments().find_pool(self._user, self._courses)

    def resolve(self, reference: Reference, *, skips_cache: bool = False) -> Environment:
        """Return an image whose layers may be in the registry."""
        stored = self._find_stored(reference)
        if stored and not (skips_cache and stored.name.startswith(_COPY_PREFIX)):
            return stored
        image = self._ask_executor(Resolve(reference=reference, skips_cache=skips_cache))
        # An executor may read a workspace's stored layers, so it must not be able to name any.
        image = replace(
            image,
            reference=str(reference),
            repository=reference.repository,
            pulled_count=len(image.layers),
        )
        return Environment(name=str(reference), image=image)

    def copy(self, reference: Reference) -> Environment:
        """Return an image whose layers are all in the user's storage. Also raises StorageFull.

        The gateway pulls anonymously, because it serves all pools.
        """
        if stored := self._find_stored(reference):
            return stored
        registries = WorkspaceSettings.of(self._services.settings).registries
        repository = Repository(reference.repository, registries, {}, self._clock)
        executors = select_pool_executors(self._judicator.executors(), self._pool)
        offered = filter(None, (executor.info.image_architecture for executor in executors))
        image, documents = repository.resolve(reference.version, next(offered, "amd64"), self)

        # Even a layer that the user has stored is downloaded. Anyone can write its digest into a manifest,
        # and the image's programs could then read it.
        layers = tuple(
            repository.download(image, layer, self._store, self) for layer in image.layers
        )
        self._store(iter([documents[-1]]))

        image = replace(
            image, reference=str(reference), layers=layers, repository="", pulled_count=0
        )
        environment = Environment(name=_name_copy(reference), image=image)
        self._judicator.put_environment(self._user, environment)
        return environment

    def note_received(self, _layer: Content, _size: int, /) -> None:
        self._check_wanted()

    def wait(self, seconds: float, _reason: str = "", /) -> None:
        self._clock.sleep(seconds)
        self._check_wanted()

    def _store(self, chunks: Iterator[bytes]) -> Content:
        upload = BlobUpload(self._judicator, self._user, None, self._services.ids.random_string())
        upload.write(functools.partial(next, chunks, b""), 0, self._check_wanted)
        return upload.commit()

    def _find_stored(self, reference: Reference) -> Environment | None:
        cursor: str | None = ""
        while cursor is not None:
            page = self._judicator.find_environments(self._user, "", cursor)
            for environment in page.all:
                image = environment.image
                if (
                    image
                    and parse_reference(image.reference) == reference
                    and not self._is_built(image)
                ):
                    return environment
            cursor = page.next
        return None

    def _is_built(self, image: Image) -> bool:
        """Return whether a build has added layers, such as hidden tests. It keeps its base's reference."""
        blob = image.manifest
        manifest = b""
        while chunk := self._judicator.read_blob(blob.digest, len(manifest), blob.size):
            manifest += chunk
        return count_manifest_layers(manifest) != len(image.layers)

    def _ask_executor(self, operation: Resolve) -> Image:
        channel = self._judicator.channel
        call_id = self._services.ids.random_string()
        deadline = self._clock.monotonic() + OUTAGE_TIMEOUT_SECONDS
        failure = Unavailable("No executor responds. See: accord status")

        while self._clock.monotonic() < deadline:
            try:
                host = channel.call(
                    WorkspaceCalls.choose_resolver, self._pool, operation.reference.repository
                )
                call = Call(
                    id=call_id,
                    executor=host.name,
                    session=host.session,
                    workspace=owner_key(self._user),
                    generation=0,
                    operation=msgspec.msgpack.encode(operation),
                )
                reply = channel.call(RelayCalls.relay_call, call, READ_WAIT_SECONDS)
            except Unavailable as error:
                failure = error
            else:
                if reply.outcome is CallState.DONE:
                    return msgspec.msgpack.decode(reply.result, type=Image)
                if reply.outcome is CallState.FAILED:
                    raise rebuild_error(reply)
                if reply.outcome is CallState.PENDING or reply.lacks_room:
                    deadline = self._clock.monotonic() + OUTAGE_TIMEOUT_SECONDS

            self.wait(_RETRY_SECONDS)
        raise failure


def _name_copy(reference: Reference) -> str:
    stem = re.sub(r"[^A-Za-z0-9]+", "-", f"{reference.path}-{reference.version}")[:_MAX_STEM_CHARS]
    return f"{_COPY_PREFIX}{stem}-{inline_content(str(reference).encode()).digest[:8]}"
