"""The few persistent collections that ``jsonschema`` takes from ``rpds``, in plain Python.

That package is compiled for one version of Python, and the box may have another.
"""

from __future__ import annotations

from typing import Any


class HashTrieMap(dict):  # type: ignore[type-arg]  # Python 3.8 knows no dict[...]
    """A map that never changes: its methods return new ones."""

    @classmethod
    def convert(cls, value: Any) -> HashTrieMap:
        """Return the value as such a map."""
        return value if isinstance(value, cls) else cls(value)

    def insert(self, key: Any, value: Any) -> HashTrieMap:
        """Return a map with that key."""
        return HashTrieMap({**self, key: value})

    def remove(self, key: Any) -> HashTrieMap:
        """Return a map without that key, which is there."""
        rest = HashTrieMap(self)
        del rest[key]
        return rest

    def update(self, *others: Any, **more: Any) -> HashTrieMap:  # type: ignore[override]
        """Return a map with all of these."""
        made = dict(self)
        for other in (*others, more):
            made.update(other)
        return HashTrieMap(made)


class HashTrieSet(frozenset):  # type: ignore[type-arg]
    """A set that never changes: its methods return new ones."""

    def insert(self, value: Any) -> HashTrieSet:
        """Return a set with that value."""
        return HashTrieSet(self | {value})

    def remove(self, value: Any) -> HashTrieSet:
        """Return a set without that value."""
        return HashTrieSet(self - {value})

    def update(self, *others: Any) -> HashTrieSet:
        """Return a set with all of these."""
        return HashTrieSet(self.union(*others))


class List(tuple):  # type: ignore[type-arg]
    """A list that grows at its beginning."""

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
