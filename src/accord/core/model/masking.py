"""Secrets in what a program prints: *** takes their place, also where they come in pieces."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, reduce
from operator import getitem

from accord.core.model.spec import MASK

SHORTEST = 4
"""Bytes: what is shorter hides nothing, and would be found everywhere."""
_PIECE = 256
"""Bytes; a longer secret is masked in pieces, so that little is ever held back."""
_FEW = 5
"""Entries of a dict that need no more memory than one."""


class Masker:
    """Hands on what it is called with to ``told``, masked.

    What may be the beginning of a secret waits for what comes next, or for ``end``. Strangers choose
    both the secrets and the output: the time grows with the output alone, however alike the secrets are.
    """

    def __init__(self, secrets: Iterable[str], told: Callable[[bytes], None]) -> None:
        self._secrets = {piece for secret in secrets for piece in _pieces(secret)}
        # most output has nothing that begins like a secret, and this tells so quickly
        columns = zip(*(secret[:SHORTEST] for secret in self._secrets), strict=True)
        self._alike = re.compile(b"".join(map(_any_of, columns)))
        self._told = told
        self._held = b""

    def __call__(self, data: bytes) -> None:
        if self._secrets:
            data = self._held + data
            data, self._held = self._masked(data, self._waits(data))
        if data:
            self._told(data)

    def end(self, *, cut: bool = False) -> None:
        """No more will come; ``cut`` says that there would have been more."""
        held, self._held = self._held, b""
        if held:
            self._told(_MASK if cut else self._masked(held, iter([len(held)]))[0])

    def _masked(self, data: bytes, waits: Iterator[int]) -> tuple[bytes, bytes]:
        """Return what can be shown, and what waits: from the first of ``waits`` that no secret covers."""
        shown, at, wait = [], 0, next(waits)
        for start, size in self._found(data, wait):
            if start >= wait:
                break
            if start >= at:
                shown += [data[at:start], _MASK]
                at = start + size
                while wait < at:
                    wait = next(waits)
        return b"".join([*shown, data[at:wait]]), data[wait:]

    def _found(self, data: bytes, wait: int) -> Iterable[tuple[int, int]]:
        """Return where secrets begin, in order, each with the size of the longest that begins there."""
        first = self._alike.search(data)
        if first is None or first.start() >= wait:
            return ()
        # read backwards, a secret is complete where it begins
        found, node = [], self._backwards
        for start in range(len(data) - 1, first.start() - 1, -1):
            node = node[data[start]]
            if node.longest:
                found.append((start, node.longest))
        return reversed(found)

    def _waits(self, data: bytes) -> Iterator[int]:
        """Yield where secrets may begin of which only a part is there, in order, and then the end."""
        node: _Node | None = reduce(getitem, data[-2 * _PIECE :], self._forwards)
        while node is not None:
            if node.goes_on:
                yield len(data) - node.depth
            node = node.shorter

    @cached_property
    def _forwards(self) -> _Node:
        return _automaton(self._secrets)

    @cached_property
    def _backwards(self) -> _Node:
        return _automaton(secret[::-1] for secret in self._secrets)


class _Node(dict[int, "_Node"]):
    """A node of the automaton of Aho and Corasick: ``node[byte]`` is the node after one more byte."""

    __slots__ = ("depth", "goes_on", "longest", "shorter")

    def __init__(self, depth: int) -> None:
        self.depth = depth
        self.goes_on = False
        self.longest = 0
        self.shorter: _Node | None = None

    def __missing__(self, byte: int) -> _Node:
        node = self
        while byte not in node:
            if node.shorter is None:
                found = node
                break
            node = node.shorter
        else:
            found = node[byte]
        if self.depth < 2 or len(self) < _FEW:  # so that memory stays bounded
            self[byte] = found
        return found


def _automaton(words: Iterable[bytes]) -> _Node:
    """Return the node at which nothing was read yet."""
    root = _Node(0)
    for word in words:
        node = root
        for byte in word:
            if byte not in node:
                node[byte] = _Node(node.depth + 1)
                node.goes_on = True
            node = node[byte]
        node.longest = len(word)
    todo = deque([root])
    while todo:
        node = todo.popleft()
        for byte, longer in node.items():
            longer.shorter = shorter = root if node.shorter is None else node.shorter[byte]
            longer.longest = longer.longest or shorter.longest
            todo.append(longer)
    return root


def masked(text: str, secrets: Iterable[str], *, cut: bool = False) -> str:
    """The whole text, masked.

    >>> masked("login hunter2 failed", ["hunter2"])
    'login *** failed'
    """
    found: list[bytes] = []
    masker = Masker(secrets, found.append)
    masker(text.encode("utf-8", "surrogateescape"))
    masker.end(cut=cut)
    return b"".join(found).decode("utf-8", "surrogateescape")


def _pieces(secret: str) -> Iterator[bytes]:
    data = secret.encode("utf-8", "surrogateescape")
    if len(data) < SHORTEST:
        return
    while len(data) >= 2 * _PIECE:
        yield data[:_PIECE]
        data = data[_PIECE:]
    yield data


def _any_of(column: Iterable[int]) -> bytes:
    return b"[%s]" % b"".join(b"\\x%02x" % byte for byte in set(column))


_MASK = MASK.encode()
