"""Resolves references to images with as few requests as possible, because registries ration them.

Docker Hub counts each GET of a manifest as a pull, but no HEAD. So a digest is looked up once, and a tag
only if a HEAD shows that it has moved.
"""

from __future__ import annotations

import hashlib
import threading
from concurrent import futures

import msgspec

from accord.apps.workspaces.executor.resolutions import Resolution, ResolutionCache
from accord.apps.workspaces.images.registry import Outage, Repository
from accord.core.model.errors import NotFound
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.core.model.spec import Image
from accord.ports.clock import Clock
from accord.system import logs
from accord.system.clock import call_in_thread

TAG_TTL_SECONDS = 600.0
OUTAGE_TTL_SECONDS = 60.0
"""After an outage, a tag is checked again this soon, unless the registry asks for more."""
_REFRESH_WAIT_SECONDS = 10.0
"""Requests wait this long for the check of a known tag. It then goes on without them."""

_log = logs.get_logger("workspaces")


class _Query(msgspec.Struct, frozen=True):
    """A tag or digest in a repository, for one architecture."""

    repository: Repository
    version: str
    architecture: str

    @property
    def key(self) -> str:
        """The key in the cache. No other login has it, and no release whose images have other fields."""
        parts = self.repository.access_key, self.version, self.architecture, Image.__struct_fields__
        return hashlib.sha256(encode(parts)).hexdigest()

    def pin(self, digest: str) -> _Query:
        return _Query(self.repository, digest, self.architecture)


class _Lookup(msgspec.Struct, frozen=True):
    """Requests to a registry that are in progress."""

    future: futures.Future[Image]
    started_at: float


class _Waiter:
    """Observes a lookup, which downloads no layer and is never cancelled."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def note_received(self, _layer: Content, _size: int, /) -> None:
        """Do nothing."""

    def wait(self, seconds: float, _reason: str, /) -> None:
        self._clock.sleep(seconds)


class Resolver:
    """The lookups of one executor. Concurrent requests for a reference share one. Thread-safe."""

    def __init__(self, cache: ResolutionCache, clock: Clock) -> None:
        self._cache = cache
        self._clock = clock
        self._waiter = _Waiter(clock)
        self._lock = threading.Lock()
        self._lookups: dict[tuple[str, bool], _Lookup] = {}

    def resolve(
        self, repository: Repository, version: str, architecture: str, *, skips_cache: bool
    ) -> Image:
        """Return the image with this tag or digest. Raises NotFound, Invalid or PullFailed.

        With ``skips_cache``, the registry must confirm a tag now, so an outage is an error.
        """
        query = _Query(repository, version, architecture)
        key = query.key

        def look_up() -> Image:
            try:
                return self._look_up(query, skips_cache=skips_cache)
            finally:
                with self._lock:
                    del self._lookups[key, skips_cache]

        with self._lock:
            is_digest = version.startswith("sha256:")
            is_fresh = not skips_cache and self._cache.is_fresh(key, self._clock.monotonic())
            if (is_digest or is_fresh) and (known := self._cache.get(key)):
                return known.image

            lookup = self._lookups.get((key, skips_cache))
            if lookup is None:
                lookup = _Lookup(call_in_thread(look_up, "resolve"), self._clock.monotonic())
                self._lookups[key, skips_cache] = lookup

        # A registry that does not respond is an outage too, but its timeouts are long.
        remaining = lookup.started_at + _REFRESH_WAIT_SECONDS - self._clock.monotonic()
        is_late = not futures.wait([lookup.future], max(0.0, remaining)).done
        if is_late and not skips_cache and (known := self._cache.get(key)):
            return known.image
        return lookup.future.result()

    def _look_up(self, query: _Query, *, skips_cache: bool) -> Image:
        known = self._cache.get(query.key)
        if known is None:
            return self._fetch(query, retries_outages=True)

        try:
            return self._refresh(query, known)
        except NotFound:
            # This is no outage, so the last digest is void. Only a GET has the registry's explanation.
            self._cache.forget(query.key)
        except Outage as outage:
            if not skips_cache:
                return self._keep(query, known, outage)
        return self._fetch(query, retries_outages=True)

    def _refresh(self, query: _Query, known: Resolution) -> Image:
        """Return what a known tag stands for now. Raises Outage at once."""
        digest = query.repository.find_digest(query.version)
        current: Resolution | None = None
        if digest == known.digest:
            current = known
        elif digest is not None:
            current = self._cache.get(query.pin(digest).key)

        if current is None:
            return self._fetch(query, retries_outages=False)
        self._cache.put(query.key, current, self._clock.monotonic() + TAG_TTL_SECONDS)
        return current.image

    def _keep(self, query: _Query, known: Resolution, outage: Outage) -> Image:
        """Leave a tag at its last digest, and postpone its next check."""
        # A lookup that skips the cache may have learned more in the meantime.
        latest = self._cache.get(query.key)
        if latest is not None:
            delay = min(max(OUTAGE_TTL_SECONDS, outage.retry_after), TAG_TTL_SECONDS)
            self._cache.put(query.key, latest, self._clock.monotonic() + delay)
            known = latest

        _log.warning(
            "A tag could not be checked, and keeps its last digest",
            extra={
                "action": "tag_not_refreshed",
                "image": known.image.pinned_reference,
                "tag": query.version,
                "reason": str(outage),
            },
        )
        return known.image

    def _fetch(self, query: _Query, *, retries_outages: bool) -> Image:
        image, documents = query.repository.resolve(
            query.version, query.architecture, self._waiter, retries_outages=retries_outages
        )
        digests = [f"sha256:{hashlib.sha256(document).hexdigest()}" for document in documents]
        fresh_until = self._clock.monotonic() + TAG_TTL_SECONDS

        # A client may ask next by the digest of the manifest, or of an index.
        for digest in digests:
            self._cache.put(query.pin(digest).key, Resolution(digest, image), fresh_until)
        self._cache.put(query.key, Resolution(digests[0], image), fresh_until)
        return image
