"""Storing a layer while the blob store is down."""

import io
import threading
from functools import partial
from typing import Any

import pytest

from accord.apps.workspaces.executor.judicators import Judicators
from accord.config import JudicatorSettings
from accord.core.model.errors import SandboxError, Unavailable
from accord.judicator.records.blob_ledger import BlobLedger
from accord.judicator.records.storage_quota import StorageQuota, UploadSpool
from accord.system.clock import call_in_thread
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.store import MemoryStore

LAYER = b"changes"


class FlakyBlobs(MemoryBlobs):
    is_down = True

    def put(self, *arguments, **options):
        if self.is_down:
            raise Unavailable
        return super().put(*arguments, **options)


class WaitingUpload:
    """One that has been failing for two hours."""

    def __init__(self, directory):
        self.clock, self.cancel = FakeClock(), threading.Event()
        self.blobs, store = FlakyBlobs(self.clock), MemoryStore(self.clock)
        blobs = BlobLedger(self.blobs, store, grace=60.0)
        quota = StorageQuota(store, blobs, self.clock, JudicatorSettings())
        spool: Any = UploadSpool(blobs, self.clock, directory, 1 << 20, quota)
        judicators = Judicators(spool, spool, "executor", self.clock, FakeIds())
        self._future = call_in_thread(partial(judicators.upload, io.BytesIO(LAYER), self.cancel))
        for _ in range(2):
            self.clock.wait_for_waiters()
            self.clock.advance(3600)
        self.clock.wait_for_waiters()

    def retry(self):
        self.clock.advance(3600)
        return self._future.result()


def test_an_upload_outlasts_any_outage_and_leaves_no_attempt_behind(tmp_path):
    upload = WaitingUpload(tmp_path)
    upload.blobs.is_down = False
    assert upload.retry().size == len(LAYER)
    assert not [*tmp_path.glob("*.part")]


def test_an_upload_stops_waiting_when_its_workspace_ends(tmp_path):
    upload = WaitingUpload(tmp_path)
    upload.cancel.set()
    with pytest.raises(SandboxError):
        upload.retry()
