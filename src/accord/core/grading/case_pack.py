"""The format of case packs, which supports random access.

A pack starts with a magic string, then the SHA-256 and the length of its header. The header is a
``TestSet`` whose contents are only digests and sizes. The bytes of each distinct content follow, in the
order in which the header names them. An executor thus reads only what one test case needs.

A random salt prevents anyone from confirming a guess about the test cases from the pack's digest.
"""

from __future__ import annotations

import copy
import hashlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Annotated, Any

import msgspec

from accord.core.grading.cases import fieldwise_max
from accord.core.grading.checks import max_check_seconds
from accord.core.grading.function_tests import DEFAULT_TESTER
from accord.core.grading.groups import TestGroup, full_scores, group_ranges, score_limit
from accord.core.grading.included_code import IncludedCode, include_code
from accord.core.model import serialization
from accord.core.model.errors import Corrupt
from accord.core.model.ids import Digest
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import (
    MAX_CASES,
    Case,
    CasePackRef,
    ExpectedLines,
    ExpectedOutput,
    FormatCheck,
    Interactor,
    Runnable,
    Source,
    Spec,
    contents_in,
    languages_of,
)

_MAGIC = b"ACCORD-TESTS-1\n"
_DIGEST_BYTES = 32
_LENGTH_BYTES = 8
_PREAMBLE_BYTES = len(_MAGIC) + _DIGEST_BYTES + _LENGTH_BYTES
_MAX_HEADER_BYTES = 256 << 20
MAX_UPLOADED_HEADER_BYTES = 8 << 20
"""The limit on the header of a pack that a client has built."""
_CHUNK_BYTES = 1 << 20

replace = msgspec.structs.replace
ReadRange = Callable[[int, int], bytes]
"""Returns bytes of a pack, given an offset and their maximum number. It returns none only at the end."""


class TestSet(msgspec.Struct, frozen=True, kw_only=True):
    """Test cases and their checks."""

    salt: bytes = b""
    """Random bytes that make the pack's digest unguessable."""
    cases: tuple[Case, ...]
    """The test cases."""
    groups: tuple[TestGroup, ...] = ()
    """The groups of the test cases, in the same order as ``cases``. If empty, each test case is
    scored separately and none is a sample.
    """
    check: tuple[FormatCheck, ...] = ()
    """The format checks for each output. If empty, the task's own checks apply."""
    expected: ExpectedOutput | None = None
    """How outputs are compared with the expected outputs. If None, the task's own setting applies."""
    interactor: Interactor | None = None
    """A program that interacts with the submission through pipes and decides the verdict."""
    files: Mapping[str, Content] = {}
    """Files added to the submission, by relative path. They replace its files of the same name."""
    include: Mapping[str, IncludedCode] = {}
    """Code that is compiled and run with the submission, by language."""
    # Stored packs have this field under another name.
    aggregator: Runnable | None = msgspec.field(default=None, name="grader")
    """The program that computes the verdict and score of each group that sets ``aggregator_args``."""


class _UploadedHeader(msgspec.Struct):
    """Decoding stops before it allocates too many test cases, and skips all other fields."""

    cases: Annotated[tuple[Case, ...], msgspec.Meta(max_length=MAX_CASES)]


_decode_test_set = serialization.Decoder(TestSet)
_decode_uploaded_header = serialization.Decoder(_UploadedHeader)


def encode_pack(tests: TestSet, read: Callable[[Content], Iterable[bytes]]) -> Iterator[bytes]:
    """Yield the bytes of a pack: its preamble, its header, and then its contents in chunks.

    ``read`` supplies contents that are not inline. Raises Corrupt if a content does not match its digest.
    """
    header = serialization.encode(_strip_inline_bytes(tests))
    yield _MAGIC + hashlib.sha256(header).digest() + len(header).to_bytes(_LENGTH_BYTES)
    yield header
    for content in _distinct_contents(tests).values():
        chunks = (content.inline,) if content.inline is not None else read(content)
        yield from _verify_chunks(content, chunks)


def make_pack_ref(tests: TestSet, pack: Content) -> CasePackRef:
    """Return the reference that a task holds to ``tests``, which are stored in the blob ``pack``."""
    case_limits = [case.limits for case in tests.cases if case.limits]
    points = full_scores(tests.groups, tests.cases)[0]
    limit = score_limit(tests.groups, tests.cases)
    checks = (*tests.check, tests.expected) if tests.expected else tests.check
    return CasePackRef(
        content=pack,
        case_count=len(tests.cases),
        points=points,
        score_limit=limit if limit > points else None,
        limits=fieldwise_max(case_limits) if case_limits else None,
        check_seconds=max_check_seconds(checks, tests.interactor)
        + _aggregator_seconds_per_case(tests),
        interactor_memory=tests.interactor.execute.limits.memory if tests.interactor else 0,
        checker_languages=languages_of(*checks, tests.interactor, tests.aggregator),
    )


def _aggregator_seconds_per_case(tests: TestSet) -> float:
    if tests.aggregator is None:
        return 0.0
    runs = sum(group.aggregator_args is not None for group in tests.groups)
    compile_seconds = tests.aggregator.compile.limits.wall if tests.aggregator.compile else 0.0
    return (compile_seconds + runs * tests.aggregator.execute.limits.wall) / len(tests.cases)


class PackReader:
    """Random access to a pack. Raises Corrupt for an invalid one.

    A pack that ``is_uploaded`` comes from a client. It may have only test cases, and a smaller header.
    """

    def __init__(self, read: ReadRange, *, is_uploaded: bool = False) -> None:
        self._read = read
        preamble = b"".join(self._read_chunks(0, _PREAMBLE_BYTES))
        header_size = int.from_bytes(preamble[-_LENGTH_BYTES:])
        if not is_pack(preamble):
            raise Corrupt("This is not a pack of test cases.")
        if header_size > (MAX_UPLOADED_HEADER_BYTES if is_uploaded else _MAX_HEADER_BYTES):
            raise Corrupt("The list of the test cases is too long.")

        header = b"".join(self._read_chunks(_PREAMBLE_BYTES, header_size))
        if hashlib.sha256(header).digest() != preamble[len(_MAGIC) : -_LENGTH_BYTES]:
            raise Corrupt("The tests are damaged: their checksum does not match.")
        self.tests = _decode_uploaded_tests(header) if is_uploaded else _decode_test_set(header)
        """The test set that is stored in the pack's header. Read its contents with ``chunks``."""
        contents = _distinct_contents(self.tests)
        offsets = itertools.accumulate(
            (content.size for content in contents.values()), initial=_PREAMBLE_BYTES + header_size
        )
        self._offsets = dict(zip(contents, offsets, strict=False))

    def with_source(self, read: ReadRange) -> PackReader:
        """Return a reader of the same pack that gets its bytes from ``read``."""
        reader = copy.copy(self)
        reader._read = read
        return reader

    def __contains__(self, content: Content) -> bool:
        return content.digest in self._offsets

    def chunks(self, content: Content) -> Iterator[bytes]:
        """Yield the bytes of a content in this pack. Raises Corrupt if they do not match its digest.

        All bytes are checked before the first chunk is yielded, because a comparison stops at the
        first difference.
        """
        offset = self._offsets[content.digest]
        checked = _verify_chunks(content, self._read_chunks(offset, content.size))
        if content.size <= _CHUNK_BYTES:
            yield from list(checked)
        else:
            for _ in checked:
                pass  # Reading to the end verifies the digest, without holding the content in memory.
            yield from self._read_chunks(offset, content.size)

    def verify_contents(self) -> None:
        """Read each content once, in the pack's order. Raises Corrupt if one does not match its digest."""
        for digest, content in _distinct_contents(self.tests).items():
            chunks = self._read_chunks(self._offsets[digest], content.size)
            for _ in _verify_chunks(content, chunks):
                pass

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


def is_pack(start: bytes) -> bool:
    """Return whether a file that begins with these bytes is a pack."""
    return start.startswith(_MAGIC)


def _decode_uploaded_tests(header: bytes) -> TestSet:
    """Decode a header that must be what ``encode_pack`` writes for test cases alone. Raises Corrupt."""
    tests = TestSet(cases=_decode_uploaded_header(header).cases)
    if serialization.encode(tests) != header:
        raise Corrupt("It has more than test cases, or another version of Accord has written it.")

    # A second size for one digest would escape ``verify_contents``.
    sizes: dict[Digest, int] = {}
    for path, content in contents_in(tests):
        first_size = sizes.setdefault(content.digest, content.size)
        is_stripped = content.inline is None or (content.inline, content.size) == (b"", 0)
        if not is_stripped or content.size < 0 or content.size != first_size:
            raise Corrupt(f"Its header misstates {path[:100]}.")
    return tests


def pack_inline_cases(spec: Spec) -> Spec:
    """Move the validated test cases of a spec into one pack that is stored inside the spec.

    The scheduler passes a pack on without decoding it, which saves CPU time.

    The spec is returned unchanged if a test case refers to a blob, which must stay visible to the
    garbage collection of blobs, or if ``delay_bound`` (the time until a result is due) must be checked
    against the limits of each test case.
    """
    tests = TestSet(cases=spec.cases)
    has_blobs = any(
        content is not None and content.inline is None
        for case in spec.cases
        for content in (case.stdin, case.expected, case.test, *case.files.values())
    )
    needs_exact_limits = spec.redundancy.delay_bound and any(case.limits for case in spec.cases)
    if not spec.cases or has_blobs or needs_exact_limits:
        return spec
    pack = inline_content(b"".join(encode_pack(tests, lambda _: ())))
    return replace(spec, cases=(), case_pack=make_pack_ref(tests, pack))


def unpack_inline_cases(spec: Spec) -> Spec:
    """Return the spec as it was before ``pack_inline_cases``."""
    ref = spec.case_pack
    if ref is None or spec.problem or (data := ref.content.inline) is None:
        return spec
    pack = PackReader(lambda offset, size: data[offset : offset + size])

    def load(content: Content) -> Content:
        return replace(content, inline=pack.read_range(content, 0, content.size))

    cases = tuple(
        replace(
            case,
            stdin=case.stdin and load(case.stdin),
            expected=case.expected and load(case.expected),
            test=case.test and load(case.test),
            files={path: load(content) for path, content in case.files.items()},
        )
        for case in pack.tests.cases
    )
    return replace(spec, cases=cases, case_pack=None)


def expand_spec(spec: Spec, tests: TestSet) -> Spec:
    """Return the spec with the pack's test cases, checks and files inlined.

    If the task is a submission to a teacher's problem, the submitter's own checks are discarded:
    their checker could leak hidden test cases.
    """
    if spec.problem:
        spec = replace(spec, check=(), expected=None, interactor=None)
        spec = replace(spec, total_timeout=None, max_timeouts=None, max_initial_timeouts=None)

    if spec.case_pack and (included := tests.include.get(spec.language or "")):
        included = replace(included, files={**tests.files, **included.files})
        spec = include_code(spec, included, spec.case_pack.source_name)
    elif tests.files:
        source = spec.source or Source()
        spec = replace(spec, source=replace(source, files={**source.files, **tests.files}))

    expected = tests.expected or spec.expected
    if expected is None and any(case.expected for case in tests.cases):
        expected = ExpectedLines()
    interactor = tests.interactor or spec.interactor
    if interactor is None and any(case.test for case in tests.cases):
        interactor = DEFAULT_TESTER

    return replace(
        spec,
        outputs=(tests.expected.file,) if tests.expected and tests.expected.file else spec.outputs,
        cases=tests.cases,
        check=tests.check or spec.check,
        expected=expected,
        interactor=interactor,
        case_pack=None,
    )


def sample_indexes(tests: TestSet) -> frozenset[int]:
    """Return the zero-based indexes of the public test cases."""
    ranges = group_ranges(tests.groups, len(tests.cases))
    return frozenset(index for group, indexes in ranges if group.sample for index in indexes)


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
    # This is by far the most common value, so it skips the slower generic traversal.
    if isinstance(value, Case) and not value.files:
        stdin = _strip_inline_bytes(value.stdin)
        expected = _strip_inline_bytes(value.expected)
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
