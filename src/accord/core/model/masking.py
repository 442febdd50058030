"""Replace secrets in a program's output with ***, even if they span chunks."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, reduce
from operator import getitem

from accord.core.model.spec import SECRET_MASK

MIN_SECRET_BYTES = 4
"""The minimum length of a secret. A shorter secret would match everywhere, and masking it would
hide nothing.
"""
_SECRET_CHUNK_BYTES = 256
"""A secret longer than this is masked in chunks, so that little output is ever held back."""
_SMALL_DICT_ENTRIES = 5
"""A dict with this many entries takes no more memory than a dict with one."""


class SecretMasker:
    """A streaming filter: call it with chunks of output, and it passes them to ``sink`` with secrets
    masked.

    A possible start of a secret is held back until the next chunk or ``end``. Both secrets and
    output are untrusted, so the matching algorithm's running time must depend only on the size of
    the output, however similar the secrets are.
    """

    def __init__(self, secrets: Iterable[str], sink: Callable[[bytes], None]) -> None:
        self._secrets = {chunk for secret in secrets for chunk in _split_secret(secret)}
        # A fast prefilter: most output contains nothing that starts like a secret.
        columns = zip(*(secret[:MIN_SECRET_BYTES] for secret in self._secrets), strict=True)
        self._prefix_pattern = re.compile(b"".join(map(_byte_class_regex, columns)))
        self._sink = sink
        self._pending = b""

    def __call__(self, data: bytes) -> None:
        if self._secrets:
            data = self._pending + data
            data, self._pending = self._mask(data, self._partial_match_offsets(data))
        if data:
            self._sink(data)

    def end(self, *, truncated: bool = False) -> None:
        """Flush the held-back bytes. If the output was ``truncated``, they may start a secret and are
        masked.
        """
        pending, self._pending = self._pending, b""
        if pending:
            self._sink(_MASK_BYTES if truncated else self._mask(pending, iter([len(pending)]))[0])

    def _mask(self, data: bytes, hold_offsets: Iterator[int]) -> tuple[bytes, bytes]:
        """Return (masked output, bytes to hold back), split at the first offset that is not inside a
        secret.
        """
        parts = []
        position = 0
        hold_from = next(hold_offsets)
        for start, size in self._find_secrets(data, hold_from):
            if start >= hold_from:
                break
            if start >= position:
                parts += [data[position:start], _MASK_BYTES]
                position = start + size
                while hold_from < position:
                    hold_from = next(hold_offsets)
        return b"".join([*parts, data[position:hold_from]]), data[hold_from:]

    def _find_secrets(self, data: bytes, hold_from: int) -> Iterable[tuple[int, int]]:
        """Return (offset, length) of the longest secret starting at each offset, in order."""
        first = self._prefix_pattern.search(data)
        if first is None or first.start() >= hold_from:
            return ()
        # Scan backwards, so that each match is reported at its start.
        matches = []
        node = self._backward_automaton
        for start in range(len(data) - 1, first.start() - 1, -1):
            node = node[data[start]]
            if node.match_length:
                matches.append((start, node.match_length))
        return reversed(matches)

    def _partial_match_offsets(self, data: bytes) -> Iterator[int]:
        """Yield, in order, the offsets at which an incomplete secret may start, and then the end of
        ``data``.
        """
        node: _Node | None = reduce(
            getitem, data[-2 * _SECRET_CHUNK_BYTES :], self._forward_automaton
        )
        while node is not None:
            if node.has_children:
                yield len(data) - node.depth
            node = node.failure_link

    @cached_property
    def _forward_automaton(self) -> _Node:
        return _build_automaton(self._secrets)

    @cached_property
    def _backward_automaton(self) -> _Node:
        return _build_automaton(secret[::-1] for secret in self._secrets)


class _Node(dict[int, "_Node"]):
    """A state of an Aho-Corasick automaton. ``node[byte]`` is the next state."""

    __slots__ = ("depth", "failure_link", "has_children", "match_length")

    def __init__(self, depth: int) -> None:
        self.depth = depth
        self.has_children = False
        self.match_length = 0
        self.failure_link: _Node | None = None

    def __missing__(self, byte: int) -> _Node:
        node = self
        while byte not in node:
            if node.failure_link is None:
                target = node
                break
            node = node.failure_link
        else:
            target = node[byte]
        # Memoize only while memory stays bounded.
        if self.depth < 2 or len(self) < _SMALL_DICT_ENTRIES:
            self[byte] = target
        return target


def _build_automaton(patterns: Iterable[bytes]) -> _Node:
    """Build the automaton and return its root."""
    root = _Node(0)
    for pattern in patterns:
        node = root
        for byte in pattern:
            if byte not in node:
                node[byte] = _Node(node.depth + 1)
                node.has_children = True
            node = node[byte]
        node.match_length = len(pattern)
    queue = deque([root])
    while queue:
        node = queue.popleft()
        for byte, child in node.items():
            child.failure_link = fallback = (
                root if node.failure_link is None else node.failure_link[byte]
            )
            child.match_length = child.match_length or fallback.match_length
            queue.append(child)
    return root


def mask_secrets(text: str, secrets: Iterable[str], *, truncated: bool = False) -> str:
    """Mask the secrets in a complete string.

    >>> mask_secrets("login hunter2 failed", ["hunter2"])
    'login *** failed'
    """
    chunks: list[bytes] = []
    masker = SecretMasker(secrets, chunks.append)
    masker(text.encode("utf-8", "surrogateescape"))
    masker.end(truncated=truncated)
    return b"".join(chunks).decode("utf-8", "surrogateescape")


def _split_secret(secret: str) -> Iterator[bytes]:
    data = secret.encode("utf-8", "surrogateescape")
    if len(data) < MIN_SECRET_BYTES:
        return
    while len(data) >= 2 * _SECRET_CHUNK_BYTES:
        yield data[:_SECRET_CHUNK_BYTES]
        data = data[_SECRET_CHUNK_BYTES:]
    yield data


def _byte_class_regex(column: Iterable[int]) -> bytes:
    return b"[%s]" % b"".join(b"\\x%02x" % byte for byte in set(column))


_MASK_BYTES = SECRET_MASK.encode()
