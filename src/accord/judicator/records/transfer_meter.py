"""Measures the transfers that this judicator serves to executors, and tells the leader.

Any judicator may serve a transfer, but only the leader can extend deadlines (``scheduler.transfers``).
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Sequence

from accord.core.model.ids import ExecutorName
from accord.ports.judicator import TransferProgress

MAX_BLOBS_PER_EXECUTOR = 64
"""The most blobs of one executor that count in one pass. Even small ones add up to the minimum rate."""
MIN_BLOB_BYTES = 1 << 10
"""A smaller blob counts as this much. Thousands of tiny files take long, however fast the link is."""
_PAGE_SIZE = 500


class TransferMeter:
    """A periodic job that passes the progress since its last pass to ``send``. Thread-safe."""

    name = "transfers"
    interval_seconds = 0.0

    def __init__(self, send: Callable[[Sequence[TransferProgress]], None]) -> None:
        self._send = send
        self._lock = threading.Lock()
        self._progress: defaultdict[ExecutorName, dict[str, TransferProgress]] = defaultdict(dict)

    def record_chunk(self, executor: ExecutorName, name: str, offset: int, size: int) -> None:
        """Record a chunk of the download with the digest ``name``, or of the upload with that name."""
        if size and not offset:
            size = max(size, MIN_BLOB_BYTES)

        with self._lock:
            blobs = self._progress[executor]
            earlier = blobs.get(name)
            if size and (earlier or len(blobs) < MAX_BLOBS_PER_EXECUTOR):
                blobs[name] = TransferProgress(
                    executor=executor,
                    name=name,
                    size=size + (earlier.size if earlier else 0),
                    end_offset=max(offset + size, earlier.end_offset if earlier else 0),
                )

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Run one pass. Returns 0, to wait for the next interval."""
        with self._lock:
            progress, self._progress = self._progress, defaultdict(dict)
        transfers = [item for blobs in progress.values() for item in blobs.values()]
        for start in range(0, len(transfers), _PAGE_SIZE):
            self._send(transfers[start : start + _PAGE_SIZE])
        return 0
