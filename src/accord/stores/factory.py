"""Open the stores and the registry that a node's settings name; drivers are imported when they are needed."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from accord.clock import SystemClock
from accord.config import Settings, address, is_loopback, own_judicator
from accord.core.lifecycle.batch import BatchQuery
from accord.core.model.errors import Invalid, Unavailable
from accord.ports.blobs import Blobs
from accord.ports.registry import Member, Registry
from accord.ports.store import Store
from accord.stores.sqlite.blobs import FileBlobs
from accord.stores.sqlite.registry import FixedRegistry
from accord.stores.sqlite.store import ReplacementDatabase, SqliteStore
from accord.tls.credentials import credentials_of

if TYPE_CHECKING:
    from accord.stores.etcd.client import Etcd
    from accord.stores.mongodb.client import Client


def store_path(settings: Settings) -> Path:
    return Path(settings.data) / "store" / "accord.db"


def open_store(settings: Settings) -> Store:
    if settings.node.role:
        from accord.stores.mongodb.store import MongoStore

        return MongoStore(mongo_client(settings), SystemClock())
    return SqliteStore(store_path(settings), SystemClock())


def open_blobs(settings: Settings) -> Blobs:
    return FileBlobs(store_path(settings).parent / "blobs", SystemClock())


@contextmanager
def opened(settings: Settings) -> Iterator[tuple[Store, Blobs]]:
    """Open the store and the blobs, and close them at the end. Raises Unavailable."""
    with ExitStack() as stack:
        if settings.node.role:
            from accord.stores.mongodb.blobs import GridBlobs
            from accord.stores.mongodb.store import MongoStore

            client = mongo_client(settings)
            stack.callback(client.close)
            store: Store = MongoStore(client, SystemClock())
            blobs: Blobs = GridBlobs(client, SystemClock())
        else:
            store, blobs = open_store(settings), open_blobs(settings)
        stack.callback(store.close)
        yield store, blobs


def open_registry(settings: Settings, terms: Path | None = None) -> Registry:
    """Open what the judicators share; ``terms`` is the file that numbers the terms of one machine."""
    if settings.node.role:
        from accord.stores.etcd.registry import EtcdRegistry

        return EtcdRegistry(etcd_client(settings))
    member = Member(name=settings.judicator.name, address=own_judicator(settings))
    return FixedRegistry([member], terms)


def etcd_client(settings: Settings) -> Etcd:
    """Make a client of this node's own etcd, which is a member or a gateway's."""
    from accord.stores.etcd.client import Etcd

    host, member = settings.node.host, settings.node.role == "judicator"
    near = host if member and is_loopback(host) and host != "localhost" else "127.0.0.1"
    own = address(near.strip("[]"), settings.etcd.client_port)
    return Etcd(own, credentials=credentials_of(settings))


def mongo_client(settings: Settings) -> Client:
    """Connect to the replica set, by this node's member and those that are registered. Raises Unavailable."""
    from accord.stores.mongodb.client import connect, registered, shared_key

    etcd = etcd_client(settings)
    try:
        known = registered(etcd).values()
        key = shared_key(etcd, settings.mongodb.key)
    finally:
        etcd.close()
    own = address(settings.node.host, settings.mongodb.port)
    return connect(sorted({own, *known}), key, credentials=etcd.credentials)


ENDING = 60.0
"""Seconds in which the judicators of a cluster must have ended."""
_PAUSE = 0.2
"""Seconds between two looks whether they have."""

Emptied = tuple[Store, Blobs, Callable[[], None]]
"""The store, the blobs, and a check that raises Unavailable once another restore has taken over."""


def emptied(settings: Settings, *, force: bool) -> AbstractContextManager[Emptied]:
    """Give an empty store for a backup that is restored, which everybody uses once the context has ended.

    On one machine a new database is made beside the old one. In a cluster the judicators end first: a mark in
    the database keeps them away until all is back.

    Where the context ends by an error, the store of one machine is as it was, and a cluster waits until the
    restore is tried again. Raises Invalid where there are tasks already, unless ``force`` lets them go.
    """
    make = _emptied_cluster if settings.node.role else _emptied_machine
    return make(settings, force=force)


def _check_empty(store: Store) -> None:
    tasks = sum(store.counts().values())
    if tasks or store.search_batches(BatchQuery(limit=1)):
        raise Invalid(
            f"There are {tasks} tasks already, and batches perhaps. Restore onto an empty platform, or "
            "have all of it replaced with --force."
        )


@contextmanager
def _emptied_machine(settings: Settings, *, force: bool) -> Iterator[Emptied]:
    path = store_path(settings)
    if path.exists() and not force:
        with closing(open_store(settings)) as there:
            _check_empty(there)
    place = ReplacementDatabase(path)
    place.begin()
    try:
        with closing(SqliteStore(place.new, SystemClock())) as store:
            # nobody else can take over: the data directory is locked
            yield store, open_blobs(settings), lambda: None
    except BaseException:
        place.begin()
        raise
    place.end()


@contextmanager
def _emptied_cluster(settings: Settings, *, force: bool) -> Iterator[Emptied]:
    from accord.stores.mongodb.backup import RestoreMark
    from accord.stores.mongodb.blobs import GridBlobs
    from accord.stores.mongodb.store import MongoStore

    with closing(mongo_client(settings)) as client:
        place = RestoreMark(client)

        def check() -> None:
            with closing(MongoStore(client, SystemClock(), restores=True)) as there:
                _check_empty(there)

        was_under_way = place.is_under_way()  # then what is there is a part of a backup
        anew = force or was_under_way
        if not anew:
            check()
        place.begin()
        try:
            _await_judicators_gone(settings)
            if not anew:
                check()  # now that nobody adds to it
        except BaseException:
            if not was_under_way:
                place.end()
            raise
        place.check()
        place.empty()
        with closing(MongoStore(client, SystemClock(), restores=True)) as store:
            yield store, GridBlobs(client, SystemClock()), place.check
            place.check()
        place.end()


def _await_judicators_gone(settings: Settings) -> None:
    """Those that run end by themselves, those that died once their announcement has run out."""
    known, clock = open_registry(settings), SystemClock()
    until = clock.monotonic() + ENDING
    while found := known.judicators():
        if clock.monotonic() >= until:
            names = ", ".join(member.name for member in found)
            raise Unavailable(f"The judicators {names} do not stop working. Stop their nodes.")
        clock.wait_event(threading.Event(), _PAUSE)
