"""Pure Python replacements for the ``rpds`` collections that ``jsonschema`` uses.

The real package is compiled for one Python version, and the sandbox may have another.
"""

from __future__ import annotations

from typing import Any


class HashTrieMap(dict):  # type: ignore[type-arg]  # Python 3.8 has no dict[...]
    """An immutable map: its methods return new maps."""

    @classmethod
    def convert(cls, value: Any) -> HashTrieMap:
        """Return the value as a HashTrieMap."""
        return value if isinstance(value, cls) else cls(value)

    def insert(self, key: Any, value: Any) -> HashTrieMap:
        """Return a map with that key."""
        return HashTrieMap({**self, key: value})

    def remove(self, key: Any) -> HashTrieMap:
        """Return a copy without the key. Raises KeyError if it is missing."""
        rest = HashTrieMap(self)
        del rest[key]
        return rest

    def update(self, *others: Any, **entries: Any) -> HashTrieMap:  # type: ignore[override]
        """Return a copy with the given entries added."""
        merged = dict(self)
        for other in (*others, entries):
            merged.update(other)
        return HashTrieMap(merged)


class HashTrieSet(frozenset):  # type: ignore[type-arg]
    """An immutable set: its methods return new sets."""

    def insert(self, value: Any) -> HashTrieSet:
        """Return a set with that value."""
        return HashTrieSet(self | {value})

    def remove(self, value: Any) -> HashTrieSet:
        """Return a set without that value."""
        return HashTrieSet(self - {value})

    def update(self, *others: Any) -> HashTrieSet:
        """Return the union with the given sets."""
        return HashTrieSet(self.union(*others))


class List(tuple):  # type: ignore[type-arg]
    """An immutable list that grows at the front."""

    __slots__ = ()

    def __new__(cls, *values: Any) -> List:
        """Make a list of these values, or of those of one iterable."""
        return super().__new__(cls, values[0] if len(values) == 1 else values)

    def push_front(self, value: Any) -> List:
        """Return a list with that value before the others."""
        return List((value, *self))

    def drop_first(self) -> List:
        """Return a list without the first value."""
        return List(self[1:])
