"""Open the database, the blob store and the registry of judicators selected by a node's settings. Drivers
are imported lazily.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from accord import __version__
from accord.config import Settings, format_address, is_loopback, local_judicator_address
from accord.core.model.errors import Corrupt, Invalid, Unavailable
from accord.core.model.ids import Digest
from accord.ports.blobs import BlobStore
from accord.ports.registry import RegisteredJudicator, Registry
from accord.ports.store import KeyValue, Store
from accord.stores.bucket_owner import identify_place
from accord.stores.rewriting import RewritableStore, is_migrated
from accord.stores.s3 import scan_values
from accord.stores.sqlite.blobs import FileBlobStore, find_blob_file
from accord.stores.sqlite.database import lock_directory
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
    """Open the store, after migrating what an earlier release has written. Raises Unavailable or Corrupt."""
    if settings.node.role:
        return open_cluster_store(settings, mongo_client(settings))

    with ExitStack() as on_error:
        store = SqliteStore(store_path(settings), SystemClock())
        on_error.callback(store.close)
        if not is_migrated(store):
            with lock_directory(store_path(settings).parent):
                if not is_migrated(store):  # by the process that held the lock
                    _take_store_directory(settings)
                    _migrate(store, open_local_blobs(settings, store))
            store.resume_time()
        on_error.pop_all()
    return store


def open_cluster_store(settings: Settings, client: Client) -> Store:
    """Like ``open_store``, with a client that the caller closes."""
    from accord.stores.mongodb.store import MongoStore

    with ExitStack() as on_error:
        check_unused = partial(_check_no_judicator_runs, settings)
        store = MongoStore(client, SystemClock(), check_unused=check_unused)
        on_error.callback(store.close)
        if not is_migrated(store):
            _migrate(store, open_cluster_blobs(settings, client, store))
        on_error.pop_all()
    return store


def _migrate(store: RewritableStore, blobs: BlobStore) -> None:
    from accord.stores.old_formats.migration import migrate_documents  # rarely needed

    migrate_documents(store, blobs, SystemClock())


def _check_no_judicator_runs(settings: Settings) -> None:
    """Raise Unavailable if one does. It must be older, because this version migrates before it registers."""
    if running := open_registry(settings).judicators():
        names = ", ".join(member.name for member in running)
        raise Unavailable(
            f"Judicators {names} run an earlier version of Accord. Stop them, so that this version can "
            "migrate the data."
        )


def _take_store_directory(settings: Settings) -> None:
    """Prepare the store's directory for files that root is about to write.

    If root owns the directory, the next start changes the owner of all its files to the judicator's user.
    """
    directory = store_path(settings).parent
    if os.geteuid() == 0 and directory.exists():
        os.chown(directory, 0, 0)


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
            client = mongo_client(settings)
            stack.callback(client.close)
            store = open_cluster_store(settings, client)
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

RestoreTarget = tuple[RewritableStore, BlobStore, Callable[[], None]]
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


@contextmanager
def open_replaced_store(settings: Settings) -> Iterator[RewritableStore]:
    """Open the store that a restore is about to replace, without migrating its documents.

    Raises Unavailable or Corrupt.
    """
    if not settings.node.role:
        with closing(SqliteStore(store_path(settings), SystemClock())) as local:
            yield local
        return

    from accord.stores.mongodb.store import MongoStore

    check_unused = partial(_check_no_judicator_runs, settings)
    with (
        closing(mongo_client(settings)) as client,
        closing(MongoStore(client, SystemClock(), check_unused=check_unused)) as shared,
    ):
        yield shared


def _check_empty(store: RewritableStore) -> None:
    task_count = sum(store.counts().values())
    if task_count or store.scan_batch_documents(""):
        raise Invalid(
            f"The store is not empty: it has {task_count} tasks, and possibly batches. Restore into "
            "an empty store, or pass --force to replace everything."
        )


@contextmanager
def _local_restore_target(settings: Settings, *, force: bool) -> Iterator[RestoreTarget]:
    path = store_path(settings)
    if path.exists() and not force:
        with open_replaced_store(settings) as existing:
            _check_empty(existing)

    _take_store_directory(settings)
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
        with open_replaced_store(settings) as store:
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
            check_unused = partial(_check_no_judicator_runs, settings)
            existing = MongoStore(client, SystemClock(), restoring=True, check_unused=check_unused)
            with closing(existing):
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
        clock.sleep(_POLL_INTERVAL_SECONDS)
