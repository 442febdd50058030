"""While a cluster is upgraded two versions work side by side: each reads what the other writes and says.

The former one is recorded (``former.py``).
"""

import base64
import copy
import json

import jsonschema
import msgspec
import pytest
import thriftpy2

from accord.core.model.replica import Replica
from accord.core.model.result import Result, StepResult
from accord.core.model.serialization import Decoder
from accord.core.model.spec import Assimilation, Redundancy, Requirements, Spec
from accord.core.model.task import Task
from accord.rpc.codec import THRIFT_MODULE
from tests.support.wire import METHODS
from tests.unit.upgrades.former import DOCUMENTS, IDL, STORED, examples, schemas

FORMER = thriftpy2.load(str(IDL), module_name="former_thrift")
RECORDED = json.loads(DOCUMENTS.read_text(encoding="utf-8"))
READERS = {name: Decoder(type_) for name, type_ in STORED.items()}


@pytest.mark.parametrize("name", STORED)
def test_documents_of_the_former_version_are_read_whole(name):
    for text in RECORDED["documents"][name]:
        document = base64.b64decode(text)
        there = msgspec.msgpack.decode(document)
        assert known(READERS[name](document), there) == there


def known(read, there):
    """What was read, without the fields that the former version has not."""
    if isinstance(read, msgspec.Struct):
        config = read.__struct_config__
        read = msgspec.structs.asdict(read) | {config.tag_field: config.tag}
    if isinstance(there, dict):
        return {name: known(read[name], value) for name, value in there.items()}
    if isinstance(there, list):
        return [known(*pair) for pair in zip(read, there, strict=True)]
    return read


@pytest.mark.parametrize(
    "type_", [Task, Spec, Requirements, Redundancy, Assimilation, Replica, Result, StepResult]
)
def test_a_field_that_a_document_leaves_out_means_the_same_to_both_versions(type_):
    today = json.loads(msgspec.json.encode(schemas()["$defs"][type_.__name__]["properties"]))
    for field, former in RECORDED["schemas"]["$defs"][type_.__name__]["properties"].items():
        if "$ref" not in former:  # a part, which has defaults of its own
            assert today[field].get("default") == former.get("default"), field


ADDED = {"ErrorClass": ["judge_fail"]}
"""Values that the former version does not know. It has no proved judges, which alone bring this one.
"""


@pytest.mark.parametrize("name", STORED)
def test_the_former_version_reads_documents_of_today(name):
    known = copy.deepcopy(RECORDED["schemas"])
    for type_, new in ADDED.items():
        known["$defs"][type_]["enum"] += new
    schema = {**known["of"][name], "$defs": known["$defs"]}
    validator = jsonschema.Draft202012Validator(schema)
    for value in examples(STORED[name]):
        validator.validate(json.loads(msgspec.json.encode(value)))


def structs(module):
    """Structs with their fields: number to type, name and whether it must be there."""
    return {
        name: {
            number: (_kind(spec[0], spec[2:-1]), spec[1], spec[-1])
            for number, spec in found.thrift_spec.items()
        }
        for name, found in vars(module).items()
        if hasattr(found, "thrift_spec")
    }


def _kind(code, inner):
    """A type by the names of what it is made of, since each version has classes of its own."""
    found = [getattr(part, "__name__", None) or _parts(part) for part in inner]
    return json.dumps([code, found], default=str)


def _parts(part):
    return [_parts(one) for one in part] if isinstance(part, tuple) else _name(part)


def _name(part):
    return getattr(part, "__name__", part)


def test_the_wire_is_understood_both_ways():
    former, today = structs(FORMER), structs(THRIFT_MODULE)
    assert len(former) > 20
    for name, fields in former.items():
        assert name in today, f"{name} is gone"
        for number in fields.keys() | today[name].keys():
            before, after = fields.get(number), today[name].get(number)
            if before and after:
                assert before == after, f"{name}.{before[1]} is another field now"
            else:
                _, field, required = before or after or ("", "", False)
                assert not required, f"{name}.{field} is required, and one version lacks it"


def test_numbers_of_enums_keep_their_meaning_and_methods_stay():
    for name, found in vars(FORMER).items():
        if hasattr(found, "_NAMES_TO_VALUES"):
            today = getattr(THRIFT_MODULE, name)._NAMES_TO_VALUES
            assert found._NAMES_TO_VALUES.items() <= today.items()
    assert set(FORMER.Judicator.thrift_services) <= set(METHODS)
