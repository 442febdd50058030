"""Case packs: many test cases and their checks in one blob that supports random access.

A pack starts with a magic string, then the SHA-256 and the length of its header. The header is a
``TestSet`` whose contents are only digests and sizes. The bytes of each distinct content follow, in the
order in which the header names them. An executor thus reads only what one test case needs.

A random salt prevents anyone from confirming a guess about the test cases from the pack's digest.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from accord.core.grading.cases import fieldwise_max
from accord.core.grading.checks import max_check_seconds
from accord.core.grading.function_tests import DEFAULT_TESTER
from accord.core.model import serialization
from accord.core.model.errors import Corrupt
from accord.core.model.ids import Digest
from accord.core.model.result import CaseResult, Content, Verdict, inline_content
from accord.core.model.spec import (
    Case,
    CasePackRef,
    ExpectedLines,
    ExpectedOutput,
    FormatCheck,
    Interactor,
    Source,
    Spec,
    contents_in,
)

_MAGIC = b"ACCORD-TESTS-1\n"
_DIGEST_BYTES = 32
_LENGTH_BYTES = 8
_PREAMBLE_BYTES = len(_MAGIC) + _DIGEST_BYTES + _LENGTH_BYTES
_MAX_HEADER_BYTES = 256 << 20
_CHUNK_BYTES = 1 << 20

replace = msgspec.structs.replace


class TestGroup(msgspec.Struct, frozen=True, kw_only=True):
    """Consecutive test cases that are scored together."""

    name: str = ""
    """The display name."""
    sample: bool = False
    """True if these test cases, and a program's output for them, are public."""
    points: float | None = None
    """The points for passing all of them. If None, each test case is scored separately."""
    number: int
    """The number of test cases in the group."""


class TestSet(msgspec.Struct, frozen=True, kw_only=True):
    """Test cases and their checks."""

    salt: bytes = b""
    """Random bytes that make the pack's digest unguessable."""
    cases: tuple[Case, ...]
    """The test cases."""
    groups: tuple[TestGroup, ...] = ()
    """Their groups, in the same order. If empty, each test case is scored separately and none is a sample."""
    check: tuple[FormatCheck, ...] = ()
    """The format checks for each output. If empty, those of the task."""
    expected: ExpectedOutput | None = None
    """How outputs are compared with the expected outputs. If None, as the task specifies."""
    interactor: Interactor | None = None
    """A program that interacts with the submission through pipes and decides the verdict."""
    files: Mapping[str, Content] = {}
    """Files added to the submission, by relative path. They replace its files of the same name."""


_decode_test_set = serialization.Decoder(TestSet)


def encode_pack(tests: TestSet, read: Callable[[Content], Iterable[bytes]]) -> Iterator[bytes]:
    """Yield the bytes of a pack. ``read`` supplies contents that are not inline.

    Raises Corrupt if a content does not match its digest.
    """
    header = serialization.encode(_strip_inline_bytes(tests))
    yield _MAGIC + hashlib.sha256(header).digest() + len(header).to_bytes(_LENGTH_BYTES)
    yield header
    for content in _distinct_contents(tests).values():
        chunks = (content.inline,) if content.inline is not None else read(content)
        yield from _verify_chunks(content, chunks)


def make_pack_ref(
    tests: TestSet, pack: Content, problem: str = "", version: int = 0
) -> CasePackRef:
    """Return the reference that a task holds to ``tests``, which are stored in the blob ``pack``."""
    case_limits = [case.limits for case in tests.cases if case.limits]
    return CasePackRef(
        pack=pack,
        case_count=len(tests.cases),
        points=max_points(tests),
        limits=fieldwise_max(case_limits) if case_limits else None,
        check_seconds=max_check_seconds(
            (*tests.check, tests.expected) if tests.expected else tests.check, tests.interactor
        ),
        interactor_memory=tests.interactor.execute.limits.memory if tests.interactor else 0,
        problem=problem,
        version=version,
    )


class PackReader:
    """Random access to a pack, through ``read(offset, max_bytes)``. Raises Corrupt for an invalid pack."""

    def __init__(self, read: Callable[[int, int], bytes]) -> None:
        self._read = read
        preamble = b"".join(self._read_chunks(0, _PREAMBLE_BYTES))
        header_size = int.from_bytes(preamble[-_LENGTH_BYTES:])
        if not preamble.startswith(_MAGIC) or header_size > _MAX_HEADER_BYTES:
            raise Corrupt("This is not a pack of test cases.")
        header = b"".join(self._read_chunks(_PREAMBLE_BYTES, header_size))
        if hashlib.sha256(header).digest() != preamble[len(_MAGIC) : -_LENGTH_BYTES]:
            raise Corrupt("The tests are damaged: their checksum does not match.")
        self.tests = _decode_test_set(header)
        """The header. Read its contents with ``chunks``."""
        contents = _distinct_contents(self.tests)
        offsets = itertools.accumulate(
            (content.size for content in contents.values()), initial=_PREAMBLE_BYTES + header_size
        )
        self._offsets = dict(zip(contents, offsets, strict=False))

    def __contains__(self, content: Content) -> bool:
        return content.digest in self._offsets

    def chunks(self, content: Content) -> Iterator[bytes]:
        """Yield the bytes of a content in this pack. Raises Corrupt if they do not match its digest."""
        return _verify_chunks(
            content, self._read_chunks(self._offsets[content.digest], content.size)
        )

    def read_range(self, content: Content, offset: int, size: int) -> bytes:
        """Return at most ``size`` bytes (capped at 1 MiB) of a content in this pack, from ``offset``."""
        size = min(size, content.size - offset, _CHUNK_BYTES)
        return self._read(self._offsets[content.digest] + offset, size) if size > 0 else b""

    def _read_chunks(self, offset: int, size: int) -> Iterator[bytes]:
        end = offset + size
        while offset < end:
            chunk = self._read(offset, min(_CHUNK_BYTES, end - offset))
            if not chunk:
                raise Corrupt("The tests are damaged: their end is missing.")
            offset += len(chunk)
            yield chunk


def pack_inline_cases(spec: Spec) -> Spec:
    """Move the validated test cases of a spec into one inline pack, which the judicator does not open.

    The spec is returned unchanged if a test case refers to a blob, which must stay visible to the blob
    sweep, or if ``delay_bound`` must be checked against the limits of each test case.
    """
    tests = TestSet(cases=spec.cases)
    has_blobs = any(
        content is not None and content.inline is None
        for case in spec.cases
        for content in (case.stdin, case.expected, case.test)
    )
    needs_exact_limits = spec.redundancy.delay_bound and any(case.limits for case in spec.cases)
    if not spec.cases or has_blobs or needs_exact_limits:
        return spec
    pack = inline_content(b"".join(encode_pack(tests, lambda _: ())))
    return replace(spec, cases=(), case_pack=make_pack_ref(tests, pack))


def unpack_inline_cases(spec: Spec) -> Spec:
    """Return the spec as it was before ``pack_inline_cases``."""
    ref = spec.case_pack
    if ref is None or ref.problem or (data := ref.pack.inline) is None:
        return spec
    pack = PackReader(lambda offset, size: data[offset : offset + size])

    def load(content: Content | None) -> Content | None:
        return content and replace(content, inline=pack.read_range(content, 0, content.size))

    cases = tuple(
        replace(case, stdin=load(case.stdin), expected=load(case.expected), test=load(case.test))
        for case in pack.tests.cases
    )
    return replace(spec, cases=cases, case_pack=None)


def expand_spec(spec: Spec, tests: TestSet) -> Spec:
    """Return the spec with the pack's test cases, checks and files inlined.

    For a problem, the submitter's own checks are discarded: their checker could leak hidden test cases.
    """
    if spec.case_pack and spec.case_pack.problem:
        spec = replace(spec, check=(), expected=None, interactor=None, total_timeout=None)
    source, expected = spec.source, tests.expected or spec.expected
    if tests.files:
        source = source or Source()
        source = replace(source, files={**source.files, **tests.files})
    if expected is None and any(case.expected for case in tests.cases):
        expected = ExpectedLines()
    interactor = tests.interactor or spec.interactor
    if interactor is None and any(case.test for case in tests.cases):
        interactor = DEFAULT_TESTER
    return replace(
        spec,
        source=source,
        cases=tests.cases,
        check=tests.check or spec.check,
        expected=expected,
        interactor=interactor,
        case_pack=None,
    )


def groups_of(tests: TestSet) -> tuple[TestGroup, ...]:
    """Return the groups, or a single group of all test cases if there are none."""
    return tests.groups or (TestGroup(number=len(tests.cases)),)


def sample_indexes(tests: TestSet) -> frozenset[int]:
    """Return the zero-based indexes of the public test cases."""
    return frozenset(
        index for group, indexes in _group_ranges(tests) if group.sample for index in indexes
    )


def max_points(tests: TestSet) -> float:
    """Return the score of a program that passes every test case."""
    return sum(
        sum(tests.cases[n].points for n in indexes) if group.points is None else group.points
        for group, indexes in _group_ranges(tests)
    )


def earned_points(tests: TestSet, results: Sequence[CaseResult]) -> float:
    """Return the score for ``results``, which cover a prefix of the test cases; the rest score 0.

    A group that is scored as a whole gets the share of its worst test case.
    """
    shares = [result.share * (result.verdict is Verdict.OK) for result in results]
    shares += [0.0] * (len(tests.cases) - len(results))
    return sum(
        sum(tests.cases[n].points * shares[n] for n in indexes)
        if group.points is None
        else group.points * min((shares[n] for n in indexes), default=0.0)
        for group, indexes in _group_ranges(tests)
    )


def _group_ranges(tests: TestSet) -> Iterator[tuple[TestGroup, range]]:
    """Yield each group with the indexes of its test cases, clamped to those that exist."""
    start = 0
    for group in groups_of(tests):
        end = min(start + group.number, len(tests.cases))
        yield group, range(start, end)
        start = end


def _distinct_contents(tests: TestSet) -> dict[Digest, Content]:
    """Return each content once, in order of first appearance."""
    contents: dict[Digest, Content] = {}
    for _, content in contents_in(tests):
        contents.setdefault(content.digest, content)
    return contents


def _strip_inline_bytes(value: Any) -> Any:
    """Return a copy in which every content has only its digest and size."""
    if isinstance(value, Content):
        return replace(value, inline=None) if value.inline else value
    if isinstance(value, Case):  # by far the most common, so it avoids the generic walk
        stdin, expected = _strip_inline_bytes(value.stdin), _strip_inline_bytes(value.expected)
        return replace(value, stdin=stdin, expected=expected, test=_strip_inline_bytes(value.test))
    if isinstance(value, msgspec.Struct):
        fields = {name: getattr(value, name) for name in value.__struct_fields__}
        return type(value)(**{name: _strip_inline_bytes(child) for name, child in fields.items()})
    if isinstance(value, tuple):
        return tuple(map(_strip_inline_bytes, value))
    if isinstance(value, dict):
        return {key: _strip_inline_bytes(child) for key, child in value.items()}
    return value


def _verify_chunks(content: Content, chunks: Iterable[bytes]) -> Iterator[bytes]:
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
        yield chunk
    if digest.hexdigest() != content.digest:
        raise Corrupt("The contents of a test are damaged: their digest is wrong.")
