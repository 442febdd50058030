"""The compare-and-swap loop: read, decide, write if nothing changed meanwhile, else start again.

Tasks are changed many at a time, so they have their own loop in ``task_updater``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from accord.core.model.errors import Unavailable
from accord.ports.store import KeyValue, KeyValueStore

MAX_ATTEMPTS = 50
"""How often a compare-and-swap is attempted. Each conflict means that another writer succeeded, so
this many concurrent writers all get through.
"""


def update_value[T](
    store: KeyValueStore,
    key: str,
    change: Callable[[bytes | None], tuple[bytes | None, T]],
    *,
    subject: str,
) -> T:
    """Replace a stored value atomically, and return the result of the call of ``change`` that won.

    ``change`` takes the current value and returns the new one with a result; None stands for no
    value. It is called again after each conflict, and may raise to refuse. Raises Unavailable after
    too many conflicts.
    """
    for _ in cas_attempts(subject):
        stored = store.get_value(key)
        value, result = change(stored)
        if store.compare_and_swap(key, value, stored):
            break
    return result


def cas_attempts(subject: str, limit: int = MAX_ATTEMPTS) -> Iterator[int]:
    """Count the attempts of a compare-and-swap from 0. The caller leaves the loop when a write succeeds.

    Raises Unavailable after ``limit`` attempts. ``subject`` names the record for the user, as in "batch".
    """
    yield from range(limit)
    raise Unavailable(f"Too many requests are changing this {subject}. Try again in a moment.")


def scan_all(
    store: KeyValueStore, prefix: str, after: str = "", page_size: int = 1000
) -> Iterator[KeyValue]:
    """Yield the entries whose names start with ``prefix`` and sort after ``after``, reading lazily."""
    while page := store.scan_prefix(prefix, after, page_size):
        yield from page
        after = page[-1].name
