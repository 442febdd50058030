"""Conformance tests for ``ports.blobs.BlobStore``."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Collection, Iterator
from functools import partial

from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import Digest, UserName
from accord.ports.blobs import BlobStore, SmallBlob
from accord.ports.clock import Clock
from tests.support.clock import FakeClock
from tests.support.concurrency import in_background, run_concurrently

MIB = 1 << 20
GRACE_SECONDS = 3600.0
ANN, BOB = UserName("ann"), UserName("bob.")


def digest_of(data: bytes) -> Digest:
    """The digest that a blob of these bytes has."""
    return Digest(hashlib.sha256(data).hexdigest())


def sweep(blobs: BlobStore, kept: Collection[Digest], now: float, grace: float) -> int:
    """Remove all old blobs but the ``kept`` ones, and old leftovers. Return the number of blobs."""
    blobs.clean_up(now - grace)
    return len(blobs.remove([d for d in blobs.scan("", 10_000) if d not in kept], now - grace))


class BlobsSuite:
    """Subclass this and implement ``open_blobs``."""

    clock: FakeClock
    blobs: BlobStore
    race_rounds = 30

    def open_blobs(self, clock: Clock) -> BlobStore:
        """A new, empty blob store."""
        raise NotImplementedError(f"{type(self).__name__} must say how a blob store is made")

    def setup_method(self) -> None:
        """Open a blob store for each test."""
        self.clock = FakeClock()
        self.blobs = self.open_blobs(self.clock)

    def put(self, data: bytes) -> Digest:
        """Store the bytes and return their digest."""
        return self.blobs.put([data])[0]

    def exists(self, digest: Digest) -> bool:
        return self.blobs.size(digest) is not None

    def test_put_all_stores_new_blobs_and_adds_users_to_existing_ones(self) -> None:
        contents = [b"", b"small", b"x" * MIB]
        self.blobs.put_all([SmallBlob(data, [ANN]) for data in contents])
        self.blobs.put_all([SmallBlob(b"small", [BOB]), SmallBlob(b"new", [ANN, BOB])])
        for data in [*contents, b"new"]:
            assert b"".join(self.blobs.read(digest_of(data))) == data
            is_shared = data in (b"small", b"new")
            assert self.blobs.users(digest_of(data)) == ([ANN, BOB] if is_shared else [ANN])

    def test_calls_for_many_blobs_leave_out_missing_ones_and_those_of_others(self) -> None:
        contents = [b"%d" % number for number in range(20)]
        sizes = {digest_of(data): len(data) for data in contents}
        wanted = [*sizes, digest_of(b"missing")]
        self.blobs.put_all([SmallBlob(data, [ANN]) for data in contents])

        assert self.blobs.renew_all(wanted) == self.blobs.sizes_for(wanted, ANN) == sizes
        assert self.blobs.sizes_for(wanted, BOB) == {}
        assert self.blobs.allow_all(wanted, BOB) == self.blobs.sizes_for(wanted, BOB) == sizes
        assert self.blobs.allow_all([], BOB) == self.blobs.renew_all([]) == {}

    def test_calls_for_many_blobs_renew_them(self) -> None:
        renewed, found, allowed, unused = (self.blobs.put([bytes([n])], ANN)[0] for n in range(4))
        self.clock.advance(2 * GRACE_SECONDS)

        self.blobs.renew_all([renewed])
        self.blobs.sizes_for([found], ANN)
        self.blobs.allow_all([allowed], BOB)

        cutoff = self.clock.now() - GRACE_SECONDS
        assert self.blobs.remove([renewed, found, allowed, unused], cutoff) == {unused}

    # -- put and read --------------------------------------------------------------------

    def test_put_returns_digest_and_size(self) -> None:
        assert self.blobs.put([b"hel", b"", b"lo"]) == (digest_of(b"hello"), 5)
        assert self.blobs.put([]) == (digest_of(b""), 0)

    def test_blob_round_trips(self) -> None:
        assert b"".join(self.blobs.read(self.put(b"\x00\xffhello"))) == b"\x00\xffhello"
        assert b"".join(self.blobs.read(self.put(b""))) == b""

    def test_put_accepts_many_chunks(self) -> None:
        chunks = (bytes([n % 256]) * 1000 for n in range(3000))
        digest, size = self.blobs.put(chunks)
        assert size == 3_000_000
        assert digest_of(b"".join(self.blobs.read(digest))) == digest

    def test_read_returns_a_byte_range(self) -> None:
        digest = self.put(b"0123456789")
        ranges = [(2, 3), (8, 9), (10, 1), (99, 1), (3, 0), (7, None)]
        read = [b"".join(self.blobs.read(digest, start, size)) for start, size in ranges]
        assert read == [b"234", b"89", b"", b"", b"", b"789"]

    def test_read_gives_chunks_of_at_most_a_mebibyte(self) -> None:
        data = b"ab" * (3 * MIB // 2) + b"c"
        chunks = list(self.blobs.read(self.put(data)))
        assert max(map(len, chunks)) <= MIB
        assert b"".join(chunks) == data

    def test_abandoned_read_is_harmless(self) -> None:
        digest = self.put(b"x" * (2 * MIB))
        assert next(iter(self.blobs.read(digest)))[:1] == b"x"
        self.blobs.read(digest)
        assert self.exists(digest)

    def test_read_raises_not_found_at_the_call(self) -> None:
        assert _raises(NotFound, partial(self.blobs.read, digest_of(b"never")))

    def test_size_is_none_for_a_missing_blob(self) -> None:
        assert self.blobs.size(self.put(b"hello")) == 5
        assert self.blobs.size(digest_of(b"never")) is None

    def test_malformed_digest_is_rejected(self) -> None:
        for name in ("", "../../etc/passwd", "a" * 63, "A" * 64, "a" * 64 + "\n", "g" * 64):
            assert _raises(Invalid, partial(self.blobs.read, Digest(name)))
            assert _raises(Invalid, partial(self.blobs.size, Digest(name)))

    def test_failed_put_leaves_nothing_behind(self) -> None:
        def broken() -> Iterator[bytes]:
            yield b"hello"
            raise InterruptedError("the upload broke off")

        assert _raises(InterruptedError, lambda: self.blobs.put(broken()))
        assert not self.exists(digest_of(b"hello"))
        assert sweep(self.blobs, [], self.clock.now() + 9 * GRACE_SECONDS, GRACE_SECONDS) == 0

    def test_put_is_idempotent(self) -> None:
        assert self.blobs.put([b"hello"]) == self.blobs.put([b"he", b"llo"])
        assert b"".join(self.blobs.read(digest_of(b"hello"))) == b"hello"

    def test_concurrent_puts_of_equal_and_different_blobs(self) -> None:
        payloads = [b"same"] * 6 + [b"other %d" % n for n in range(6)]
        assert run_concurrently([partial(self.put, d) for d in payloads]) == [
            digest_of(d) for d in payloads
        ]
        assert [b"".join(self.blobs.read(digest_of(d))) for d in payloads] == payloads

    def test_digests_lists_all_blobs_in_ascending_order(self) -> None:
        assert list(self.blobs.digests()) == []
        digests = [self.put(b"%d" % number) for number in range(20)]
        self.put(b"7")
        assert list(self.blobs.digests()) == sorted(digests)

    # -- expected digests and access rights ---------------------------------------------

    def test_digest_mismatch_stores_nothing(self) -> None:
        put = partial(self.blobs.put, [b"hello"], ANN, digest_of(b"other"))
        assert _raises(Invalid, put)
        assert not self.exists(digest_of(b"hello"))
        assert not self.exists(digest_of(b"other"))
        assert self.blobs.put([b"other"], ANN, digest_of(b"other")) == (digest_of(b"other"), 5)

    def test_only_uploaders_and_allowed_users_may_reference_a_blob(self) -> None:
        digest, _ = self.blobs.put([b"hello"], ANN)
        self.put(b"hello")
        assert [self.blobs.size_for(digest, user) for user in (ANN, BOB)] == [5, None]
        assert self.blobs.users(digest) == [ANN]
        assert self.blobs.allow(digest, BOB) == 5
        assert self.blobs.allow(digest, BOB) == 5
        assert self.blobs.size_for(digest, BOB) == 5
        assert self.blobs.users(digest) == [ANN, BOB]
        assert list(self.blobs.digests()) == [digest]

    def test_access_to_a_missing_blob_cannot_be_granted(self) -> None:
        missing = digest_of(b"never")
        assert self.blobs.size_for(missing, ANN) is None
        assert self.blobs.allow(missing, ANN) is None
        assert self.blobs.users(missing) == []
        self.put(b"never")
        assert self.blobs.size_for(missing, ANN) is None

    def test_access_rights_are_swept_with_the_blob(self) -> None:
        digest, _ = self.blobs.put([b"hello"], ANN)
        self.clock.advance(GRACE_SECONDS + 1)
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 1
        self.put(b"hello")
        assert self.blobs.size_for(digest, ANN) is None

    def test_referencing_a_blob_renews_its_grace_period(self) -> None:
        digest, _ = self.blobs.put([b"hello"], ANN)
        self.clock.advance(GRACE_SECONDS)
        assert self.blobs.size_for(digest, ANN) == 5
        assert self.blobs.size_for(digest, BOB) is None
        self.clock.advance(GRACE_SECONDS)
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 0
        self.blobs.allow(digest, BOB)
        self.clock.advance(GRACE_SECONDS)
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 0
        self.clock.advance(1)
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 1

    # -- sweep ---------------------------------------------------------------------------

    def test_sweep_removes_old_unmarked_blobs(self) -> None:
        marked, unmarked = self.put(b"marked"), self.put(b"unmarked")
        self.clock.advance(GRACE_SECONDS + 1)
        young = self.put(b"young")
        assert sweep(self.blobs, [marked], self.clock.now(), GRACE_SECONDS) == 1
        assert [self.exists(d) for d in (marked, unmarked, young)] == [True, False, True]
        assert _raises(NotFound, partial(self.blobs.read, unmarked))
        assert sweep(self.blobs, [marked], self.clock.now(), GRACE_SECONDS) == 0

    def test_sweep_keeps_a_blob_exactly_at_the_grace_limit(self) -> None:
        digest = self.put(b"hello")
        self.clock.advance(GRACE_SECONDS)
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 0
        assert self.exists(digest)

    def test_putting_again_renews_the_grace(self) -> None:
        digest = self.put(b"hello")
        self.clock.advance(GRACE_SECONDS)
        self.put(b"hello")
        self.clock.advance(GRACE_SECONDS)
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 0
        self.clock.advance(1)
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 1
        assert not self.exists(digest)

    def test_swept_blob_can_be_put_again(self) -> None:
        digest = self.put(b"hello")
        self.clock.advance(GRACE_SECONDS + 1)
        sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS)
        assert self.put(b"hello") == digest
        assert b"".join(self.blobs.read(digest)) == b"hello"

    def test_renew_spares_a_blob_and_grants_nothing(self) -> None:
        digest = self.put(b"hello")
        self.clock.advance(GRACE_SECONDS + 1)
        assert [self.blobs.renew(d) for d in (digest, digest_of(b"never"))] == [5, None]
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 0
        assert self.blobs.users(digest) == []

    def test_scan_lists_the_digests_page_by_page(self) -> None:
        digests = sorted(self.put(b"%d" % number) for number in range(7))
        assert self.blobs.scan("", 3) == digests[:3]
        assert self.blobs.scan(digests[2], 3) == digests[3:6]
        assert self.blobs.scan(digests[5][:-1], 3) == digests[5:]
        assert self.blobs.remove([digest_of(b"never")], self.clock.now() + 1) == set()

    def test_put_in_progress_is_not_swept(self) -> None:
        started, resume = threading.Event(), threading.Event()

        def chunks() -> Iterator[bytes]:
            yield b"slow "
            started.set()
            resume.wait()
            yield b"upload"

        upload = in_background(lambda: self.blobs.put(chunks()))
        started.wait()
        self.clock.advance(100 * GRACE_SECONDS)
        sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS)
        resume.set()
        digest, _ = upload()
        assert b"".join(self.blobs.read(digest)) == b"slow upload"
        assert sweep(self.blobs, [], self.clock.now(), GRACE_SECONDS) == 0

    def test_blob_put_concurrently_with_sweeps_survives(self) -> None:
        """An old blob is put again and swept at the same time, often: it must be there after."""
        for n in range(self.race_rounds):
            data = b"blob %d" % n
            self.put(data)
            self.clock.advance(GRACE_SECONDS + 1)
            remove: Callable[[], object] = partial(
                sweep, self.blobs, [], self.clock.now(), GRACE_SECONDS
            )
            put: Callable[[], object] = partial(self.put, data)
            run_concurrently([remove, put, put, remove])
            assert b"".join(self.blobs.read(digest_of(data))) == data


def _raises(error_type: type[BaseException], call: Callable[[], object]) -> bool:
    try:
        call()
    except error_type:
        return True
    return False
