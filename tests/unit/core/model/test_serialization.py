"""Fields written by another version of Accord survive a rewrite by this one."""

import msgspec
import pytest

from accord.core.model.errors import Corrupt
from accord.core.model.replica import Replica
from accord.core.model.serialization import (
    Decoder,
    encode,
    preserve_unknown_fields,
    schema_fingerprint,
)
from accord.core.model.task import Task
from tests.support.samples import running, succeeded, task

READ = Decoder(Task)


def as_dict(item: Task) -> dict[str, object]:
    """Return the task as a dict, so that a test can add or remove fields."""
    document: dict[str, object] = msgspec.msgpack.decode(encode(item))
    return document


def test_document_without_unknown_fields_is_unchanged():
    changed = encode(succeeded(1))
    assert preserve_unknown_fields(changed, encode(task(1)), READ) == (changed, False)


def test_missing_fields_do_not_count_as_unknown():
    older = as_dict(task(1, labels={"a": "b"}, excluded_executors=("e1",)))
    del older["labels"], older["excluded_executors"]
    changed = encode(task(1, priority=5))
    assert preserve_unknown_fields(changed, encode(older), READ) == (changed, False)


def test_unknown_fields_are_preserved_at_top_level_and_in_unchanged_values():
    stored = as_dict(task(1)) | {"mood": "good"}
    stored["spec"]["execute"]["limits"]["gpu"] = 1  # type: ignore[index]  # a map
    merged, is_mixed = preserve_unknown_fields(encode(task(1, priority=5)), encode(stored), READ)
    assert is_mixed
    assert READ(merged) == task(1, priority=5)
    document = msgspec.msgpack.decode(merged)
    assert (document["mood"], document["spec"]["execute"]["limits"]["gpu"]) == ("good", 1)


def test_unknown_fields_of_a_replica_stay_with_that_replica():
    stored = as_dict(task(1, replicas=(Replica(number=3), Replica(number=4))))
    for replica in stored["replicas"]:  # type: ignore[attr-defined]  # a list
        replica["weight"] = replica["number"] * 10
    changed = task(1, replicas=(running("e1", 4), Replica(number=5)))
    document = msgspec.msgpack.decode(
        preserve_unknown_fields(encode(changed), encode(stored), READ)[0]
    )
    assert [replica.get("weight") for replica in document["replicas"]] == [40, None]


def test_unknown_fields_are_dropped_with_their_value():
    stored = as_dict(succeeded(1))
    stored["replicas"][0]["result"]["colour"] = "blue"  # type: ignore[index]  # a map
    carried = preserve_unknown_fields(encode(succeeded(1, priority=5)), encode(stored), READ)
    assert carried[1]
    assert (
        preserve_unknown_fields(encode(task(1, replicas=(running(),))), encode(stored), READ)[1]
        is False
    )


def test_shape_depends_on_nested_fields():
    fields = [("number", int), ("inner", msgspec.defstruct("Inner", [("a", int)]))]
    extra = [("number", int), ("inner", msgspec.defstruct("Inner", [("a", int), ("b", int)]))]
    one, same, other = (msgspec.defstruct("Outer", f) for f in (fields, fields, extra))
    assert schema_fingerprint(one) == schema_fingerprint(same) != schema_fingerprint(other)


def test_undecodable_document_is_corrupt():
    with pytest.raises(Corrupt):
        preserve_unknown_fields(encode(task(1)), b"\xc1", READ)
