"""Packs: many tests in one blob, with all that judges them, in a form that is read by offset.

A pack begins with a mark, the SHA-256 and the length of its header. The header is a ``TestSet``, in which
contents are only digests and sizes. After it come the bytes of these contents, each once, in the order in
which the header names them. So an executor reads what one test needs, and never unpacks the rest.

Nobody can confirm a guess by the digest of a pack, as its salt is random.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from accord.core.grading.cases import largest
from accord.core.grading.checks import judging_time
from accord.core.model import serialization
from accord.core.model.errors import Corrupt
from accord.core.model.ids import Digest
from accord.core.model.result import CaseResult, Content, Verdict
from accord.core.model.spec import (
    Answer,
    Case,
    Form,
    Interactor,
    LinesAnswer,
    Source,
    Spec,
    Tests,
    contents_in,
)

_MARK = b"ACCORD-TESTS-1\n"
_DIGEST = 32
_LENGTH = 8
_HEAD = len(_MARK) + _DIGEST + _LENGTH
_LARGEST_HEADER = 256 << 20
_PIECE = 1 << 20

replace = msgspec.structs.replace


class TestGroup(msgspec.Struct, frozen=True, kw_only=True):
    """Tests that follow each other in a set, and count together."""

    name: str = ""
    """The name that people see."""
    sample: bool = False
    """True if everybody may see these tests and what a program makes of them."""
    points: float | None = None
    """Points for passing all of them. None: each test counts by itself."""
    number: int
    """Of its tests."""


class TestSet(msgspec.Struct, frozen=True, kw_only=True):
    """Tests, and all that judges them."""

    salt: bytes = b""
    """Random bytes."""
    cases: tuple[Case, ...]
    """The tests."""
    groups: tuple[TestGroup, ...] = ()
    """Their groups, in the same order. None: each test counts by itself, and none is a sample."""
    check: tuple[Form, ...] = ()
    """The form that each output must have. None: that of the task."""
    expected: Answer | None = None
    """The rule by which outputs are compared with the answers. None: that of the task."""
    interactor: Interactor | None = None
    """A program that talks with the submission through pipes, and decides."""
    files: Mapping[str, Content] = {}
    """Files that lie beside the submission, by relative path. They replace its own."""


_read_tests = serialization.Reader(TestSet)


def packed(tests: TestSet, read: Callable[[Content], Iterable[bytes]]) -> Iterator[bytes]:
    """Yield the bytes of a pack. ``read`` gives those of a content that is not inline. Raises Corrupt if they
    are not what its digest says.
    """
    header = serialization.encode(_without_bytes(tests))
    yield _MARK + hashlib.sha256(header).digest() + len(header).to_bytes(_LENGTH)
    yield header
    for content in _distinct(tests).values():
        pieces = (content.inline,) if content.inline is not None else read(content)
        yield from _checked(content, pieces)


def described(tests: TestSet, pack: Content, problem: str = "", version: int = 0) -> Tests:
    """Return what a task says of its tests, which lie in that blob."""
    own = [case.limits for case in tests.cases if case.limits]
    return Tests(
        pack=pack,
        number=len(tests.cases),
        points=most_points(tests),
        limits=largest(own) if own else None,
        judging=judging_time(
            (*tests.check, tests.expected) if tests.expected else tests.check, tests.interactor
        ),
        beside=tests.interactor.execute.limits.memory if tests.interactor else 0,
        problem=problem,
        version=version,
    )


class Pack:
    """A pack that is read by offset. ``read`` gives the bytes from an offset on, at most as many as asked.

    Raises Corrupt for anything but a pack.
    """

    def __init__(self, read: Callable[[int, int], bytes]) -> None:
        self._read = read
        head = b"".join(self._pieces(0, _HEAD))
        size = int.from_bytes(head[-_LENGTH:])
        if not head.startswith(_MARK) or size > _LARGEST_HEADER:
            raise Corrupt("This is not a pack of tests.")
        header = b"".join(self._pieces(_HEAD, size))
        if hashlib.sha256(header).digest() != head[len(_MARK) : -_LENGTH]:
            raise Corrupt("The tests are damaged: their checksum does not match.")
        self.tests = _read_tests(header)
        """The tests. Their contents are read with ``chunks``."""
        found = _distinct(self.tests)
        begins = itertools.accumulate((c.size for c in found.values()), initial=_HEAD + size)
        self._begins = dict(zip(found, begins, strict=False))

    def __contains__(self, content: Content) -> bool:
        """Return whether these bytes are in here."""
        return content.digest in self._begins

    def chunks(self, content: Content) -> Iterator[bytes]:
        """Yield the bytes of a content that is in here. Raises Corrupt if they are damaged."""
        return _checked(content, self._pieces(self._begins[content.digest], content.size))

    def part(self, content: Content, begin: int, size: int) -> bytes:
        """Return at most so many bytes of a content that is in here, from there on."""
        size = min(size, content.size - begin, _PIECE)
        return self._read(self._begins[content.digest] + begin, size) if size > 0 else b""

    def _pieces(self, begin: int, size: int) -> Iterator[bytes]:
        end = begin + size
        while begin < end:
            piece = self._read(begin, min(_PIECE, end - begin))
            if not piece:
                raise Corrupt("The tests are damaged: their end is missing.")
            begin += len(piece)
            yield piece


def expanded(spec: Spec, tests: TestSet) -> Spec:
    """Return the description of a task as if its tests stood in it. Only a problem itself says how its tests
    are judged: another checker could tell what is hidden.
    """
    if spec.tests and spec.tests.problem:
        spec = replace(spec, check=(), expected=None, interactor=None)
    source, expected = spec.source, tests.expected or spec.expected
    if tests.files:
        source = source or Source()
        source = replace(source, files={**source.files, **tests.files})
    if expected is None and any(case.expected for case in tests.cases):
        expected = LinesAnswer()
    return replace(
        spec,
        source=source,
        cases=tests.cases,
        check=tests.check or spec.check,
        expected=expected,
        interactor=tests.interactor or spec.interactor,
        tests=None,
    )


def groups_of(tests: TestSet) -> tuple[TestGroup, ...]:
    """Return the groups. Tests that are in none make one."""
    return tests.groups or (TestGroup(number=len(tests.cases)),)


def samples_of(tests: TestSet) -> frozenset[int]:
    """Return the places of the tests that everybody may see, from 0."""
    return frozenset(place for group, places in _places(tests) if group.sample for place in places)


def most_points(tests: TestSet) -> float:
    """Return the points of a program that passes all tests."""
    return sum(
        sum(tests.cases[n].points for n in places) if group.points is None else group.points
        for group, places in _places(tests)
    )


def points_made(tests: TestSet, results: Sequence[CaseResult]) -> float:
    """Return the points for the results of the first tests. What was not run gives none. A group that counts
    as a whole gets the share of its worst test.
    """
    shares = [result.share * (result.verdict is Verdict.OK) for result in results]
    shares += [0.0] * (len(tests.cases) - len(results))
    return sum(
        sum(tests.cases[n].points * shares[n] for n in places)
        if group.points is None
        else group.points * min((shares[n] for n in places), default=0.0)
        for group, places in _places(tests)
    )


def _places(tests: TestSet) -> Iterator[tuple[TestGroup, range]]:
    """Yield each group with the places of its tests, as far as there are so many."""
    begin = 0
    for group in groups_of(tests):
        end = min(begin + group.number, len(tests.cases))
        yield group, range(begin, end)
        begin = end


def _distinct(tests: TestSet) -> dict[Digest, Content]:
    """Return each content once, in the order in which the set names them."""
    found: dict[Digest, Content] = {}
    for _, content in contents_in(tests):
        found.setdefault(content.digest, content)
    return found


def _without_bytes(value: Any) -> Any:
    """Return the value with contents that are only digests and sizes."""
    if isinstance(value, Content):
        return replace(value, inline=None) if value.inline else value
    if isinstance(value, msgspec.Struct):
        fields = {name: getattr(value, name) for name in value.__struct_fields__}
        return type(value)(**{name: _without_bytes(inner) for name, inner in fields.items()})
    if isinstance(value, tuple):
        return tuple(map(_without_bytes, value))
    if isinstance(value, dict):
        return {key: _without_bytes(inner) for key, inner in value.items()}
    return value


def _checked(content: Content, pieces: Iterable[bytes]) -> Iterator[bytes]:
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
        yield piece
    if digest.hexdigest() != content.digest:
        raise Corrupt("The contents of a test are damaged: their digest is wrong.")
