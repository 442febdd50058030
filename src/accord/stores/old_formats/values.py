"""Reads and rewrites a store's key-value pairs as untyped documents."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from accord.core.model.errors import Corrupt
from accord.core.model.serialization import Decoder, encode
from accord.ports.store import KeyValueStore
from accord.system import logs

type Document = dict[str, Any]

_PAGE_SIZE = 100
_log = logs.get_logger("store")

decode_document: Decoder[Document] = Decoder(dict)


def report_damage(name: str, error: Corrupt) -> None:
    """Log that a record stays as it is. One damaged record must not keep the others from opening."""
    extra = {"action": "migration_skipped", "record": name, "reason": error.message}
    _log.warning("A damaged record was not migrated. Run: accord admin verify-store", extra=extra)


@contextmanager
def expect_valid_document() -> Iterator[None]:
    """Raise Corrupt if the block fails on a document's shape, which no type has validated."""
    try:
        yield
    except (KeyError, TypeError, AttributeError, zlib.error) as error:
        raise Corrupt(f"Not a document of any release: {error!r}") from error


def read_document(store: KeyValueStore, name: str) -> Document | None:
    """Return a pair's document, or None if it is missing or damaged."""
    value = store.get_value(name)
    return None if value is None else _decode_or_report(name, value)


def scan_documents(
    store: KeyValueStore, prefix: str, after: str = ""
) -> Iterator[tuple[str, Document]]:
    """Yield the name and the document of each pair with this prefix that is not damaged."""
    while page := store.scan_prefix(prefix, after, _PAGE_SIZE):
        for pair in page:
            if (document := _decode_or_report(pair.name, pair.value)) is not None:
                yield pair.name, document
        after = page[-1].name


def rewrite_document(store: KeyValueStore, name: str, convert: Callable[[Document], None]) -> None:
    """Let ``convert`` change a pair's document in place, and store it if it has changed."""
    while (value := store.get_value(name)) is not None:
        try:
            document = decode_document(value)
            with expect_valid_document():
                convert(document)
        except Corrupt as error:
            report_damage(name, error)
            return

        if document == msgspec.msgpack.decode(value):
            return
        if store.compare_and_swap(name, encode(document), value):
            return


def rewrite_documents(
    store: KeyValueStore, prefix: str, after: str, convert: Callable[[Document], None]
) -> Iterator[str]:
    """Rewrite each pair with this prefix, and yield its name."""
    for name, _ in scan_documents(store, prefix, after):
        rewrite_document(store, name, convert)
        yield name


def delete_value(store: KeyValueStore, name: str) -> None:
    store.compare_and_swap(name, None, store.get_value(name))


def _decode_or_report(name: str, value: bytes) -> Document | None:
    try:
        return decode_document(value)
    except Corrupt as error:
        report_damage(name, error)
        return None
