"""Whatever can keep a blob is listed in ``tests/support/blob_holders.py``, and so meets the collector."""

from __future__ import annotations

import functools
import re
import sys
import typing
from collections.abc import Iterator
from typing import Any

import msgspec

from accord.core.lifecycle.batch import Batch
from accord.core.model.ids import Digest
from accord.core.model.result import Content
from accord.core.model.serialization import Decoder
from accord.core.model.spec import Spec
from accord.core.model.task import Task
from accord.judicator.handlers.environments import REFERENCE_READERS
from tests.support.blob_holders import HOLDERS
from tests.support.judicator_harness import JudicatorHarness

NOT_HOLDERS = {
    "_Marks": "It names uploads that may be deleted.",
    "Resolution": "It is in an executor's cache, and names a registry's layers.",
    "SpilledCases.verdicts": "It is a checksum.",
    "ProblemVersion.samples": "Their contents are inline. Of a larger file, only the name is used.",
}


def find_blob_fields(type_: Any, field: str, seen: set[type]) -> Iterator[str]:
    """Yield each field within a type that names a blob, as ``Class.field``."""
    if field in NOT_HOLDERS:
        return
    if type_ is Content or type_ is Digest:
        yield field
    elif type_ is Spec:  # it finds its contents by their types, so it cannot miss a new field
        yield "Spec"
    elif isinstance(type_, type) and issubclass(type_, msgspec.Struct) and type_ not in seen:
        seen.add(type_)
        for child in msgspec.structs.fields(type_):
            yield from find_blob_fields(child.type, f"{type_.__name__}.{child.name}", seen)
    else:
        for argument in typing.get_args(type_):
            yield from find_blob_fields(argument, field, seen)


def list_decoded_types() -> Iterator[Any]:
    """Yield the types of the documents that the judicator and its apps read."""
    cached = type(functools.cache(abs))
    for name, module in [*sys.modules.items()]:
        if name.startswith(("accord.apps.", "accord.judicator.")):
            for value in vars(module).values():
                decoder = value.__wrapped__ if type(value) is cached else value
                if type(decoder) is Decoder:
                    yield decoder.type


def test_every_kind_of_blob_holder_is_listed(tmp_path):
    judicator = JudicatorHarness(tmp_path).judicator  # which imports the decoders of all apps
    found = {*REFERENCE_READERS, *judicator.extensions.reference_readers}
    # Documents are found by their decoders, because their author may have forgotten the reference reader.
    for type_ in {Task, Batch, *list_decoded_types()}:
        name = str(type_) if typing.get_args(type_) else type_.__name__
        name = re.sub(r"\w+\.", "", name)
        if fields := {*find_blob_fields(type_, name, set())}:
            found |= {name, *fields}
    listed = {name for names in HOLDERS.values() for name in names}
    assert sorted(found - listed) == [], "Add a kind to tests/support/blob_holders.py."
    assert sorted(listed - found) == []
