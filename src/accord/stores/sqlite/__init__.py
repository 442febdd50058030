"""Single-machine storage without database servers: SQLite, blob files and a static registry."""

from accord.stores.sqlite.blobs import FileBlobStore
from accord.stores.sqlite.registry import StaticRegistry
from accord.stores.sqlite.store import SqliteStore

__all__ = ["FileBlobStore", "SqliteStore", "StaticRegistry"]
