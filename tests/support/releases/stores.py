"""Stores and backups that a release has really written, with what its server answered about them.

Each release has two archives, ``sqlite.tar.xz`` and ``mongodb.tar.xz``, which hold:

    recording.json      the IDs and tokens from ``fill.py``, and the server's responses
    backup.tar.gz       the release's backup of the store
    data/store          for SQLite: that part of the data directory
    database.bson       for MongoDB: each collection with its indexes

Version 0.1 also has ``stepwise.tar.xz``: its SQLite store, after an upgrade to each release up to 0.7.
"""

from __future__ import annotations

import json
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

import bson
import msgspec

from accord.stores.mongodb.client import Client
from tests.support.releases import RELEASES_DIR
from tests.support.releases.installation import Release, install_release
from tests.support.releases.responses import fetch_responses, make_http_getter
from tests.support.running_cluster import RunningCluster
from tests.support.running_server import RunningServer

type ArchiveName = Literal["sqlite", "mongodb", "stepwise"]


class Recording(msgspec.Struct, frozen=True):
    """An unpacked archive."""

    directory: Path
    subjects: dict[str, Any]
    responses: dict[str, str]

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def time(self) -> float:
        """When it was made, in seconds since the epoch. Its tokens and unfinished tasks expire later."""
        return (self.directory / "recording.json").stat().st_mtime

    @property
    def backup(self) -> Path:
        return self.directory / "backup.tar.gz"

    def load_into_mongodb(self, client: Client, database: str) -> None:
        for collection in bson.decode_all((self.directory / "database.bson").read_bytes()):
            name = collection["name"]
            client[database].command("createIndexes", name, indexes=collection["indexes"])
            if collection["documents"]:
                client[database][name].insert_many(collection["documents"])


def unpack(version: str, name: ArchiveName, directory: Path) -> Recording:
    with tarfile.open(RELEASES_DIR / version / f"{name}.tar.xz") as archive:
        archive.extractall(directory, filter="data")
    recording = json.loads((directory / "recording.json").read_text())
    return Recording(directory, recording["subjects"], recording["responses"])


def record_sqlite(release: Release) -> None:
    with _create_archive(release.version, "sqlite") as (work, archived):
        server = RunningServer(work / "data")
        server.python = (release.python,)
        try:
            server.start()
            _fill(release, server.url, server.data, archived)
        finally:
            server.stop()
        _copy_store(server.data, archived)


def record_stepwise_upgrade() -> None:
    """Record the store of 0.1 after 0.2 to 0.7 have each served it, and have changed a course."""
    with _create_archive("0.1.0", "stepwise") as (work, archived):
        recording = unpack("0.1.0", "sqlite", work)
        (recording.data / "format-2").touch()  # without it, 0.5 and earlier refuse the directory
        for version in ("0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"):
            with install_release(version) as release:
                server = RunningServer(recording.data)
                server.python = (release.python,)
                try:
                    server.start()
                    release.rename_course(server.url, "intro")
                finally:
                    server.stop()
        shutil.copy2(work / "recording.json", archived)
        _copy_store(recording.data, archived)


def _copy_store(data: Path, archived: Path) -> None:
    ballast = shutil.ignore_patterns("ballast*")
    shutil.copytree(data / "store", archived / "data" / "store", ignore=ballast)


def record_mongodb(release: Release) -> None:
    with _create_archive(release.version, "mongodb") as (work, archived):
        cluster = RunningCluster(work / "cluster", judicators=1, executors=1)
        cluster.python = release.python
        data = cluster.directory / "judicator-1"
        try:
            cluster.start()
            _fill(release, cluster.url, data, archived)
            release.dump_mongodb(data, archived / "database.bson")
        finally:
            cluster.python = sys.executable  # stopping migrates the nodes' settings
            cluster.stop()


def _fill(release: Release, url: str, data: Path, archived: Path) -> None:
    subjects = release.fill(url, data)
    responses = fetch_responses(make_http_getter(url), subjects)
    recording = {"subjects": subjects, "responses": responses}
    (archived / "recording.json").write_text(json.dumps(recording))
    release.back_up(data, archived / "backup.tar.gz")


@contextmanager
def _create_archive(version: str, name: ArchiveName) -> Iterator[tuple[Path, Path]]:
    """Yield a directory to work in, and one whose content becomes the archive."""
    with tempfile.TemporaryDirectory() as work, tempfile.TemporaryDirectory() as archived:
        yield Path(work), Path(archived)

        directory = RELEASES_DIR / version
        directory.mkdir(exist_ok=True)
        with tarfile.open(directory / f"{name}.tar.xz", "w:xz") as archive:
            archive.add(archived, ".")
