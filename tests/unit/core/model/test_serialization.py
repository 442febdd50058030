"""What another version of Accord wrote survives what this one writes; threads may read at once."""

import msgspec
import pytest

from accord.core.model.errors import Corrupt
from accord.core.model.replica import Replica
from accord.core.model.serialization import Reader, carry, encode, shape_of
from accord.core.model.task import Task
from tests.support.samples import running, succeeded, task

READ = Reader(Task)


def newer(item: Task) -> dict[str, object]:
    """The task as a map, which fields can be added to."""
    found: dict[str, object] = msgspec.msgpack.decode(encode(item))
    return found


def test_a_document_of_the_same_fields_stays_as_it_is():
    changed = encode(succeeded(1))
    assert carry(changed, encode(task(1)), READ) == (changed, False)


def test_fields_that_an_older_document_lacks_are_no_unknown_ones():
    older = newer(task(1, labels={"a": "b"}, barred=("e1",)))
    del older["labels"], older["barred"]
    changed = encode(task(1, priority=5))
    assert carry(changed, encode(older), READ) == (changed, False)


def test_unknown_fields_stay_with_the_document_and_with_what_did_not_change():
    stored = newer(task(1)) | {"mood": "good"}
    stored["spec"]["execute"]["limits"]["gpu"] = 1  # type: ignore[index]  # a map
    whole, is_mixed = carry(encode(task(1, priority=5)), encode(stored), READ)
    assert is_mixed
    assert READ(whole) == task(1, priority=5)
    found = msgspec.msgpack.decode(whole)
    assert (found["mood"], found["spec"]["execute"]["limits"]["gpu"]) == ("good", 1)


def test_unknown_fields_of_a_replica_stay_with_that_replica():
    stored = newer(task(1, replicas=(Replica(number=3), Replica(number=4))))
    for replica in stored["replicas"]:  # type: ignore[attr-defined]  # a list
        replica["weight"] = replica["number"] * 10
    changed = task(1, replicas=(running("e1", 4), Replica(number=5)))
    found = msgspec.msgpack.decode(carry(encode(changed), encode(stored), READ)[0])
    assert [replica.get("weight") for replica in found["replicas"]] == [40, None]


def test_unknown_fields_of_a_value_go_with_it():
    stored = newer(succeeded(1))
    stored["replicas"][0]["result"]["colour"] = "blue"  # type: ignore[index]  # a map
    kept = carry(encode(succeeded(1, priority=5)), encode(stored), READ)
    assert kept[1]
    assert carry(encode(task(1, replicas=(running(),))), encode(stored), READ)[1] is False


def test_types_of_other_fields_have_other_shapes():
    fields = [("number", int), ("inner", msgspec.defstruct("Inner", [("a", int)]))]
    more = [("number", int), ("inner", msgspec.defstruct("Inner", [("a", int), ("b", int)]))]
    one, same, other = (msgspec.defstruct("Outer", f) for f in (fields, fields, more))
    assert shape_of(one) == shape_of(same) != shape_of(other)


def test_what_is_no_document_is_corrupt():
    with pytest.raises(Corrupt):
        carry(encode(task(1)), b"\xc1", READ)
