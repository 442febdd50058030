"""Issuing attestations: multiple judicators, deleted files, and the size limit."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.attestation import verify_attestation
from accord.core.lifecycle.validator import validate
from accord.core.model.errors import TooLarge
from accord.core.model.policy import Policy
from accord.core.model.replica import Stage
from accord.core.model.result import inline_content
from accord.core.model.spec import FilesComparator
from accord.core.model.task import Task
from accord.judicator.signing import public_key_from_pem, verify
from tests.support.builders import NOW, make_finished_replica, make_result, make_task_from_codes
from tests.support.judicator_harness import JudicatorHarness


@pytest.fixture
def harness(tmp_path):
    return JudicatorHarness(tmp_path)


def store_task(harness: JudicatorHarness, paths: tuple[str, ...] = ("a",), **changes: Any) -> Task:
    """Store a task with two agreeing replicas."""
    files = {path: inline_content(b"1") for path in paths}
    replicas = tuple(
        make_finished_replica(n, result=make_result(output_files=files), executor=f"e{n}")
        for n in range(2)
    )
    task = make_task_from_codes("", replicas=replicas, need_validate=True, **changes)
    harness.store.add([task := validate(task, NOW, Policy())])
    return task


def test_judicators_on_one_store_sign_with_the_same_key(harness):
    task = store_task(harness)
    first = harness.judicator
    other = harness.new_judicator()
    assert (
        verify_attestation(
            other.attestation(task.id), public_key_from_pem(first.public_key()), verify
        ).agreeing_count
        == 2
    )


def test_attestation_is_available_after_files_are_deleted(harness):
    task = store_task(harness)
    key = public_key_from_pem(harness.judicator.public_key())
    before = verify_attestation(harness.judicator.attestation(task.id), key, verify)
    deleted = tuple(
        msgspec.structs.replace(r, file_delete_state=Stage.DONE)
        for r in harness.store.get([task.id])[task.id].replicas
    )
    harness.store.apply(
        [msgspec.structs.replace(task, replicas=deleted, file_delete_state=Stage.DONE)]
    )
    harness.clock.advance(90 * 86400)
    after = verify_attestation(harness.judicator.attestation(task.id), key, verify)
    assert after == msgspec.structs.replace(before, issued_at=after.issued_at)
    assert after.issued_at == before.issued_at + 90 * 86400


def test_oversized_attestation_is_rejected(harness):
    paths = tuple(f"{n:0500}" for n in range(2000))
    task = store_task(harness, paths, comparator=FilesComparator(paths=paths))
    with pytest.raises(TooLarge) as caught:
        harness.judicator.attestation(task.id)
    assert caught.value.fields["limit"] == 1 << 20
