"""Issuing certificates over a store: deleted files, other processes, and what is too large."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.certificate import check
from accord.core.lifecycle.validator import validate
from accord.core.model.errors import TooLarge
from accord.core.model.policy import Policy
from accord.core.model.replica import Stage
from accord.core.model.result import inline_content
from accord.core.model.spec import FilesComparator
from accord.core.model.task import Task
from accord.judicator.signing import verify
from tests.support.builders import NOW, a_finished_replica, a_result, a_task_of
from tests.support.judicator_harness import JudicatorHarness


@pytest.fixture
def world(tmp_path):
    return JudicatorHarness(tmp_path)


def stored(world: JudicatorHarness, paths: tuple[str, ...] = ("a",), **changes: Any) -> Task:
    """A task on which two agreed."""
    kept = {path: inline_content(b"1") for path in paths}
    replicas = tuple(
        a_finished_replica(n, result=a_result(output_files=kept), executor=f"e{n}")
        for n in range(2)
    )
    task = a_task_of("", replicas=replicas, need_validate=True, **changes)
    world.store.add([task := validate(task, NOW, Policy())])
    return task


def test_every_process_over_the_store_signs_with_the_same_key(world):
    task = stored(world)
    first = world.judicator
    other = world.new_judicator()
    assert check(other.certificate(task.id), first.public_key(), verify).agreed == 2


def test_a_certificate_outlives_the_files(world):
    task = stored(world)
    key = world.judicator.public_key()
    before = check(world.judicator.certificate(task.id), key, verify)
    gone = tuple(
        msgspec.structs.replace(r, file_delete_state=Stage.DONE)
        for r in world.store.get([task.id])[task.id].replicas
    )
    world.store.apply([msgspec.structs.replace(task, replicas=gone, file_delete_state=Stage.DONE)])
    world.clock.advance(90 * 86400)
    after = check(world.judicator.certificate(task.id), key, verify)
    assert after == msgspec.structs.replace(before, issued=after.issued)
    assert after.issued == before.issued + 90 * 86400


def test_what_would_be_too_large_is_refused(world):
    paths = tuple(f"{n:0500}" for n in range(2000))
    task = stored(world, paths, comparator=FilesComparator(paths=paths))
    with pytest.raises(TooLarge) as caught:
        world.judicator.certificate(task.id)
    assert caught.value.fields["limit"] == 1 << 20
