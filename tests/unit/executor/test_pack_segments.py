"""An executor fetches a case pack only as far as its runs read it."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest
from msgspec.structs import replace

from accord.core.grading import case_pack
from accord.core.model.errors import Corrupt
from accord.core.model.ids import Digest
from accord.core.model.result import inline_content
from accord.core.model.spec import Case
from accord.executor.cache.disk import DiskCache, SingleFlight
from accord.executor.cache.inputs import InputFetcher
from accord.executor.cache.segments import FIRST_SEGMENT_BYTES
from accord.system.clock import SystemClock, SystemIds

INPUTS = [bytes([number]) * 700_000 for number in range(8)]
TESTS = case_pack.TestSet(cases=tuple(Case(stdin=inline_content(data)) for data in INPUTS))
DATA = b"".join(case_pack.encode_pack(TESTS, lambda _: ()))
PACK = replace(inline_content(DATA), inline=None)


class Executor:
    """Serves the pack to its own fetcher, and counts the bytes."""

    def __init__(self, directory: Path, cache_bytes: int = 1 << 30) -> None:
        self.data = DATA
        self.fetched_bytes = 0
        clock = SystemClock()
        cache = DiskCache(directory, cache_bytes)
        self._inputs = InputFetcher(self, cache, SingleFlight(clock), clock, SystemIds())

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        chunk = self.data[offset : offset + size]
        self.fetched_bytes += len(chunk)
        return chunk

    def run(self, case_count: int) -> list[bytes]:
        """Read the first inputs as a run does, which is stopped afterwards."""
        stop = threading.Event()
        pack = self._inputs.open_pack(PACK, stop)
        contents = [case.stdin for case in pack.tests.cases[:case_count] if case.stdin]
        inputs = [b"".join(self._inputs.chunks(content, stop, pack)) for content in contents]
        stop.set()
        return inputs


def test_a_run_that_ends_at_its_first_case_does_not_fetch_the_others(tmp_path):
    executor = Executor(tmp_path)

    assert executor.run(1) == INPUTS[:1]
    assert executor.fetched_bytes == FIRST_SEGMENT_BYTES


def test_later_runs_fetch_each_byte_once_even_after_a_restart(tmp_path):
    executor = Executor(tmp_path)
    executor.run(1)

    assert executor.run(8) == executor.run(8) == INPUTS
    assert executor.fetched_bytes == len(DATA)

    restarted = Executor(tmp_path)
    assert (restarted.run(8), restarted.fetched_bytes) == (INPUTS, 0)


def test_segments_that_do_not_fit_into_the_cache_are_read_from_the_judicator(tmp_path):
    assert Executor(tmp_path, cache_bytes=6 << 20).run(8) == INPUTS


@pytest.mark.parametrize("offset", [100, len(DATA) - 1])
def test_a_damaged_segment_is_fetched_again(tmp_path, offset):
    executor = Executor(tmp_path)
    executor.data = DATA[:offset] + b"\xff" + DATA[offset + 1 :]
    with pytest.raises(Corrupt):
        executor.run(8)

    executor.data = DATA
    assert executor.run(8) == INPUTS
