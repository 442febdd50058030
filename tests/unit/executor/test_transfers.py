"""Transfers fit the link, run side by side, and continue after an interruption."""

from __future__ import annotations

import hashlib
import io
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from accord.core.model.errors import Corrupt, Invalid, NoResponse
from accord.core.model.ids import Digest, RegistrationId
from accord.core.model.replica import Phase
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import Case
from accord.executor.cache.inputs import PacedBlobSource
from accord.executor.jobs.outbox import Outbox
from accord.executor.jobs.state import JobState
from accord.executor.link import MAX_CHUNK_BYTES
from accord.executor.spool import SpoolEntry
from accord.executor.uploads import BlobSender
from accord.judicator.service import JudicatorService
from accord.ports.reports import FinishedReplica
from tests.support.builders import make_spec, make_step, make_task_id
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_helpers import make_result
from tests.support.scripted_sandbox import ScriptedProgram
from tests.support.virtual_cluster import TIMEOUT_SECONDS, FaultyLink, VirtualCluster
from tests.unit.executor.test_job_table import make_state

DATA = hashlib.shake_128().digest(1_000_000)
"""Small enough to travel one call at a time, so that the fake clock measures each call."""
CALL_TIMEOUT_SECONDS = 5.0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[VirtualCluster]:
    instance = VirtualCluster(tmp_path)
    yield instance
    instance.close()


def store_blob(cluster: VirtualCluster, data: bytes) -> Content:
    digest, size = cluster.blobs.put([data], "alice")  # type: ignore[arg-type]
    return Content(digest=digest, size=size)


class SkippingClock(FakeClock):
    def wait_event(self, event: threading.Event, timeout: float | None) -> bool:
        self.advance(timeout or 0.0)
        return event.is_set()


class NarrowLink(FaultyLink):
    """Takes the time that its rate requires, and loses a call that takes too long."""

    def __init__(self, judicator: JudicatorService, bytes_per_second: float) -> None:
        super().__init__(judicator)
        self.clock = SkippingClock()
        self.rate = bytes_per_second
        self.sizes: list[int] = []

    def carry(self, size: int) -> None:
        self.sizes.append(size)
        self.clock.advance(size / self.rate)
        assert size / self.rate < CALL_TIMEOUT_SECONDS

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        self.carry(size)
        return super().read_blob(digest, offset, size)

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        self.carry(len(data))
        super().write_blob(upload, offset, data)

    def put_blobs(self, blobs: Sequence[bytes]) -> None:
        self.carry(sum(map(len, blobs)))
        super().put_blobs(blobs)

    def read_blobs(self, digests: Sequence[Digest]) -> list[bytes]:
        blobs = super().read_blobs(digests)
        self.carry(sum(map(len, blobs)))
        return blobs

    def blob_size(self, digest: Digest) -> int | None:
        self.carry(0)
        return None

    def send(self, data: bytes = DATA) -> Content:
        sender = BlobSender(self, self.clock, FakeIds())  # type: ignore[arg-type]
        return sender.send(io.BytesIO(data), threading.Event())


class InterruptedLink(NarrowLink):
    """Fails some calls once half of ``DATA`` has passed."""

    failures = 0

    def carry(self, size: int) -> None:
        if self.failures and sum(self.sizes) > len(DATA) // 2:
            self.failures -= 1
            raise NoResponse(tried="timed out")
        super().carry(size)


class LinkToDyingJudicator(NarrowLink):
    """The judicator that has the first upload dies halfway."""

    first_upload = ""

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        self.first_upload = self.first_upload or upload
        if upload == self.first_upload and offset > len(DATA) // 2:
            raise NoResponse(tried="connection refused")
        super().write_blob(upload, offset, data)


def test_no_call_is_too_large_for_a_slow_link(cluster: VirtualCluster) -> None:
    link = NarrowLink(cluster.judicator, 50_000)
    blob = link.send()
    source, received = PacedBlobSource(link, link.clock), b""  # type: ignore[arg-type]
    while part := source.read_blob(blob.digest, len(received), MAX_CHUNK_BYTES):
        received += part
    assert received == DATA


def test_a_fast_link_gets_the_largest_chunks(cluster: VirtualCluster) -> None:
    link = NarrowLink(cluster.judicator, 1e8)
    assert link.send(DATA * 20) == store_blob(cluster, DATA * 20)
    assert MAX_CHUNK_BYTES in link.sizes


def test_an_interrupted_upload_sends_no_byte_twice(cluster: VirtualCluster) -> None:
    link = InterruptedLink(cluster.judicator, 1e5)
    link.failures = 9
    assert link.send() == store_blob(cluster, DATA)
    assert (link.failures, sum(link.sizes)) == (0, len(DATA))


def test_an_upload_moves_to_another_judicator_if_its_own_is_gone(cluster: VirtualCluster) -> None:
    assert LinkToDyingJudicator(cluster.judicator, 1e5).send() == store_blob(cluster, DATA)


def send_files(link: NarrowLink, directory: Path, contents: Mapping[Digest, bytes]) -> None:
    for digest, data in contents.items():
        (directory / digest).write_bytes(data)
    sender = BlobSender(link, link.clock, FakeIds())  # type: ignore[arg-type]
    sender.send_files({digest: directory / digest for digest in contents}, threading.Event(), 1)


def make_files(count: int, size: int) -> dict[Digest, bytes]:
    contents = (str(number).ljust(size).encode() for number in range(count))
    return {inline_content(data).digest: data for data in contents}


def test_small_outputs_share_calls(cluster: VirtualCluster, tmp_path: Path) -> None:
    link = NarrowLink(cluster.judicator, 1e8)
    files = make_files(300, 100)

    send_files(link, tmp_path, files)

    assert {*cluster.blobs.digests()} == files.keys()
    assert len(link.sizes) == 2


@pytest.mark.parametrize(("count", "size"), [(100, 10_000), (3, 400_000)])
def test_no_group_is_too_large_for_a_slow_link(
    cluster: VirtualCluster, tmp_path: Path, count: int, size: int
) -> None:
    files = make_files(count, size)
    send_files(NarrowLink(cluster.judicator, 50_000), tmp_path, files)
    assert {*cluster.blobs.digests()} == files.keys()


def test_a_damaged_small_output_is_not_uploaded(cluster: VirtualCluster, tmp_path: Path) -> None:
    with pytest.raises(Corrupt):
        send_files(NarrowLink(cluster.judicator, 1e8), tmp_path, {Digest("0" * 64): b"damaged"})


class GatheringLink(FaultyLink):
    """Lets transfers pass only once four are in flight."""

    def __init__(self, judicator: JudicatorService) -> None:
        super().__init__(judicator)
        self._barrier = threading.Barrier(4, timeout=TIMEOUT_SECONDS)

    def put_blobs(self, *arguments: Any) -> None:
        self._barrier.wait()
        super().put_blobs(*arguments)


def test_outputs_of_several_tasks_are_uploaded_at_once(cluster: VirtualCluster) -> None:
    files = {"out.bin": bytes(20_000)}
    link = GatheringLink(cluster.judicator)
    cluster.executor({"/bin/echo": ScriptedProgram(files=files)}, link=link)
    for task_id in [cluster.add(spec=make_spec(outputs=("*.bin",))) for _ in range(4)]:
        result = cluster.done(task_id).replicas[0].result
        assert result
        assert result.output_files.keys() == files.keys()


def test_the_small_inputs_of_a_task_are_downloaded_together(cluster: VirtualCluster) -> None:
    cases = tuple(Case(stdin=store_blob(cluster, bytes([n]) * 1000)) for n in range(20))
    link = NarrowLink(cluster.judicator, 1e8)
    cluster.executor({"cat": ScriptedProgram()}, link=link)
    task = cluster.done(
        cluster.add(spec=make_spec(execute=make_step(command=("cat",)), cases=cases))
    )
    assert task.replicas[0].result
    assert link.sizes == [20_000]


def make_outbox(results: int) -> tuple[FakeClock, JobState, Outbox]:
    """Return an executor's state with results that embed 4 KB each. The first also has a file."""
    clock = FakeClock()
    jobs = make_state(clock)
    end = make_result(bytes(4000))
    jobs.restore(
        [
            SpoolEntry(
                finished=FinishedReplica(
                    task=make_task_id(n), number=0, registration=RegistrationId("s1"), end=end
                ),
                blob_files={} if n else {Digest("0" * 64): "stdout"},
            )
            for n in range(results)
        ]
    )
    return clock, jobs, Outbox(jobs, clock)


def test_reports_shrink_after_a_timeout_and_grow_on_a_fast_link() -> None:
    _, _, outbox = make_outbox(200)
    outbox.record_failure()
    assert len(outbox.collect().finished) < 10
    for _ in range(6):
        outbox.record_delivery(0.01)
        finished = outbox.collect().finished
    assert len(finished) == 199


def test_a_long_upload_is_reported_as_a_phase_and_a_wait() -> None:
    clock, jobs, outbox = make_outbox(1)
    assert not outbox.collect().progress
    clock.advance(6)
    assert [held.phase for held in outbox.collect().progress] == [Phase.UPLOADING]
    assert [wait.seconds for wait in jobs.list_transfer_waits()] == [6]


def test_a_restarted_upload_does_not_read_while_its_last_attempt_does(
    cluster: VirtualCluster,
) -> None:
    data = DATA * 3
    is_reading, was_moved = threading.Event(), threading.Event()

    class SlowFile(io.BytesIO):
        is_slow_read_open = False

        def seek(self, *arguments: Any) -> int:
            if self.is_slow_read_open:
                was_moved.set()
            return super().seek(*arguments)

        def read(self, size: int | None = -1) -> bytes:
            if self.tell() >= 2 * MAX_CHUNK_BYTES and not is_reading.is_set():
                self.is_slow_read_open = True
                is_reading.set()
                was_moved.wait(0.2)
                self.is_slow_read_open = False
            return super().read(size)

    class ForgetfulLink(FaultyLink):
        """Loses the first upload while its last part is being read."""

        first_upload = "none"

        def write_blob(self, upload: str, offset: int, data: bytes) -> None:
            self.first_upload = self.first_upload or upload
            if upload == self.first_upload and 0 < offset <= MAX_CHUNK_BYTES:
                is_reading.wait(TIMEOUT_SECONDS)
                raise Invalid("The upload is lost.")
            super().write_blob(upload, offset, data)

    link = ForgetfulLink(cluster.judicator)
    sender = BlobSender(link, SkippingClock(), FakeIds())  # type: ignore[arg-type]
    sender.send(io.BytesIO(data), threading.Event())  # widens the window to several chunks
    link.first_upload = ""
    assert sender.send(SlowFile(data), threading.Event()) == store_blob(cluster, data)
    assert not was_moved.is_set()
