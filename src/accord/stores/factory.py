"""Open the database, the blob store and the registry of judicators selected by a node's settings. Drivers
are imported lazily.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from accord import __version__
from accord.config import Settings, format_address, is_loopback, local_judicator_address
from accord.core.lifecycle.batch import BatchQuery
from accord.core.model.errors import Corrupt, Invalid, Unavailable
from accord.core.model.ids import Digest
from accord.ports.blobs import BlobStore
from accord.ports.registry import RegisteredJudicator, Registry
from accord.ports.store import KeyValue, Store
from accord.stores.bucket_owner import identify_place
from accord.stores.s3 import scan_values
from accord.stores.sqlite.blobs import FileBlobStore, find_blob_file
from accord.stores.sqlite.registry import StaticRegistry
from accord.stores.sqlite.store import ReplacementDatabase, SqliteStore
from accord.stores.tiered_blobs import TieredBlobStore
from accord.system import logs
from accord.system.clock import SystemClock
from accord.tls.credentials import credentials_of

if TYPE_CHECKING:
    from accord.stores.etcd.client import EtcdClient
    from accord.stores.mongodb.client import Client

_BLOBS_DIR = "store/blobs"


def store_path(settings: Settings) -> Path:
    return Path(settings.data) / "store" / "accord.db"


def open_store(settings: Settings) -> Store:
    if settings.node.role:
        from accord.stores.mongodb.store import MongoStore

        return MongoStore(mongo_client(settings), SystemClock())
    return SqliteStore(store_path(settings), SystemClock())


def find_local_blob(data_dir: Path, digest: Digest) -> Path:
    """Return the path that a blob has on a single machine, whether or not it exists."""
    return find_blob_file(data_dir / _BLOBS_DIR, digest)


def open_local_blobs(settings: Settings, store: Store) -> TieredBlobStore:
    """Open the blobs of a single machine."""
    files = FileBlobStore(Path(settings.data, _BLOBS_DIR), store.now)
    return TieredBlobStore(files, store, identify_place("", store_path(settings).parent))


def open_cluster_blobs(settings: Settings, client: Client, store: Store) -> TieredBlobStore:
    from accord.stores.mongodb.blobs import GridFsBlobStore

    place = identify_place(settings.node.name, Path(settings.data) / "mongodb")
    return TieredBlobStore(GridFsBlobStore(client, SystemClock()), store, place)


@contextmanager
def open_storage(settings: Settings) -> Iterator[tuple[Store, TieredBlobStore]]:
    """Open the store and the blob store for the duration of the context. Raises Unavailable."""
    with ExitStack() as stack:
        if settings.node.role:
            from accord.stores.mongodb.store import MongoStore

            client = mongo_client(settings)
            stack.callback(client.close)
            store: Store = MongoStore(client, SystemClock())
            blobs = open_cluster_blobs(settings, client, store)
        else:
            store = open_store(settings)
            blobs = open_local_blobs(settings, store)
        stack.callback(store.close)
        yield store, blobs


def open_registry(settings: Settings, term_file: Path | None = None) -> Registry:
    """Open the judicator registry. On a single machine, ``term_file`` persists the last leadership term."""
    if settings.node.role:
        from accord.stores.etcd.registry import EtcdRegistry

        return EtcdRegistry(etcd_client(settings))
    member = RegisteredJudicator(
        name=settings.judicator.name, address=local_judicator_address(settings), version=__version__
    )
    return StaticRegistry([member], term_file)


def etcd_client(settings: Settings) -> EtcdClient:
    """Return a client of this judicator node's etcd member."""
    from accord.stores.etcd.client import EtcdClient

    host = settings.node.host
    local_host = host if is_loopback(host) and host != "localhost" else "127.0.0.1"
    local_address = format_address(local_host.strip("[]"), settings.etcd.client_port)
    return EtcdClient(local_address, credentials=credentials_of(settings))


def mongo_client(settings: Settings) -> Client:
    """Connect to the replica set through this node's member and the registered ones. Raises Unavailable."""
    from accord.stores.mongodb.client import connect, load_shared_key, registered_members

    etcd = etcd_client(settings)
    try:
        member_addresses = registered_members(etcd).values()
        key = load_shared_key(etcd, settings.mongodb.key)
    finally:
        etcd.close()
    local_address = format_address(settings.node.host, settings.mongodb.port)
    return connect(sorted({local_address, *member_addresses}), key, credentials=etcd.credentials)


JUDICATOR_STOP_TIMEOUT_SECONDS = 60.0
"""How long a restore waits for the cluster's judicators to exit."""
_POLL_INTERVAL_SECONDS = 0.2

RestoreTarget = tuple[Store, BlobStore, Callable[[], None]]
"""The store, the blobs, and a check that raises Unavailable once another restore has taken over."""


def open_restore_target(
    settings: Settings, *, force: bool
) -> AbstractContextManager[RestoreTarget]:
    """Provide an empty store to restore into. It goes live when the context exits normally.

    On a single machine, a new database is created beside the old one. In a cluster, a marker in the
    database makes the judicators exit and stay away until the restore is complete.

    After an error, a single machine's store is unchanged, while a cluster waits for the restore to be
    retried. Raises Invalid if tasks or batches exist and ``force`` is false.
    """
    open_target = _cluster_restore_target if settings.node.role else _local_restore_target
    return open_target(settings, force=force)


def _check_empty(store: Store) -> None:
    task_count = sum(store.counts().values())
    if task_count or store.search_batches(BatchQuery(limit=1)):
        raise Invalid(
            f"The store is not empty: it has {task_count} tasks, and possibly batches. Restore into "
            "an empty store, or pass --force to replace everything."
        )


@contextmanager
def _local_restore_target(settings: Settings, *, force: bool) -> Iterator[RestoreTarget]:
    path = store_path(settings)
    if path.exists() and not force:
        with closing(open_store(settings)) as existing:
            _check_empty(existing)

    if os.geteuid() == 0 and path.parent.exists():
        # If root owns the directory, the next start changes the owner of all its files to the
        # judicator's user.
        os.chown(path.parent, 0, 0)

    replacement = ReplacementDatabase(path)
    replacement.discard()
    try:
        with closing(SqliteStore(replacement.new_path, SystemClock())) as store:
            for pair in _read_bucket_index(settings):
                store.put_if_absent(pair.name, pair.value)
            # No other restore can take over, because the data directory is locked.
            yield store, open_local_blobs(settings, store), lambda: None
    except BaseException:
        replacement.discard()
        raise
    replacement.install()


def _read_bucket_index(settings: Settings) -> list[KeyValue]:
    """Return the S3 bucket's location and index from the database that is being replaced, if it can be
    read.
    """
    if not store_path(settings).exists():
        return []
    try:
        with closing(open_store(settings)) as store:
            return list(scan_values(store))
    except Corrupt as error:
        logs.get_logger("store").warning(
            "The old database cannot be read. If it used a bucket, run 'accord admin move-blobs' again",
            extra={"action": "bucket_unknown", "reason": error.message},
        )
        return []


@contextmanager
def _cluster_restore_target(settings: Settings, *, force: bool) -> Iterator[RestoreTarget]:
    from accord.stores.mongodb.backup import RestoreMarker
    from accord.stores.mongodb.store import MongoStore

    with closing(mongo_client(settings)) as client:
        marker = RestoreMarker(client)

        def check() -> None:
            with closing(MongoStore(client, SystemClock(), restoring=True)) as existing:
                _check_empty(existing)

        was_in_progress = marker.is_in_progress()  # if so, the data is from an unfinished restore
        overwrite = force or was_in_progress
        if not overwrite:
            check()
        marker.acquire()
        try:
            _wait_for_judicators_to_exit(settings)
            if not overwrite:
                check()  # check again, now that no judicator can add tasks
        except BaseException:
            if not was_in_progress:
                marker.release()
            raise
        marker.check_ownership()
        marker.clear_database()
        with closing(MongoStore(client, SystemClock(), restoring=True)) as store:
            yield store, open_cluster_blobs(settings, client, store), marker.check_ownership
            marker.check_ownership()
        marker.release()


def _wait_for_judicators_to_exit(settings: Settings) -> None:
    """Wait until no judicator is registered.

    Live judicators exit by themselves; dead ones disappear when their registration expires.
    """
    registry = open_registry(settings)
    clock = SystemClock()
    deadline = clock.monotonic() + JUDICATOR_STOP_TIMEOUT_SECONDS
    while running := registry.judicators():
        if clock.monotonic() >= deadline:
            names = ", ".join(member.name for member in running)
            raise Unavailable(f"Judicators {names} are still running. Stop their nodes.")
        clock.wait_event(threading.Event(), _POLL_INTERVAL_SECONDS)
