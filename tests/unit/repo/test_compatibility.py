"""The current code keeps the promises of docs/compatibility.md to every recorded release."""

import copy
import re

import pytest

from accord import __version__
from accord.rpc.binary import ThriftReader
from accord.rpc.methods import JudicatorError
from tests.support.releases import RELEASES, RELEASES_DIR, find_changes, messages
from tests.support.wire import METHODS, parse

CHANGED_CALLS = {"attestation", "public_key", "blob_size", "submissions", "list_user_submissions"}
"""Calls that were removed on purpose, lost an argument, or return another document."""
REMOVED_DOCUMENTS = {"ChangeNotice"}
"""Documents that a migration deletes."""
REMOVED_FIELDS = (".migrated", ".migrated_problems")
"""Fields of documents that were removed on purpose. Only data from 0.1 had values in them."""
REPEATED_FIELD_PATTERN = re.compile(
    r"case_pack\.(problem|version|owner|show|exam|reader|assignment|submitted_by|zip_fingerprint|"
    r"is_test_run|variant):"
)
PROBLEM_DEFAULTS: dict[str, object] = {
    **dict.fromkeys(
        ["problem", "owner", "reader", "assignment", "submitted_by", "zip_fingerprint"], ""
    ),
    **dict.fromkeys(["exam", "is_autograder", "is_test_run"], False),
    "version": 0,
    "samples": 0,
    "sample_points": [],
    "show": "tests",
    "variant": None,
}
"""The values of an old ``case_pack`` for which the present format stores nothing."""

each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)


def is_of_older_revision(message: messages.Message) -> bool:
    if message.kind == "document" or message.name not in METHODS:
        return False
    return ThriftReader(message.data).header.name != METHODS[message.name].wire_name


def join_case_packs(value):
    """Return decoded JSON with each ``case_pack`` as in version 0.3, when it also described the problem."""
    if isinstance(value, list):
        return [join_case_packs(item) for item in value]
    if not isinstance(value, dict):
        return value
    if not (pack := value.get("case_pack")):
        return {key: join_case_packs(item) for key, item in value.items()}
    joined = pack | {"pack": pack["content"]}
    if problem := value.get("problem"):
        metadata = problem["autograder_metadata"]
        joined |= problem | problem["access"] | problem["record"]
        joined |= {"problem": problem["name"], "is_autograder": bool(metadata)}
        joined["pack"] = metadata or pack["content"]
    return value | {"case_pack": PROBLEM_DEFAULTS | joined}


def test_the_previous_minor_version_is_recorded():
    recorded = [release.name for release in RELEASES]
    major, minor, _ = __version__.split(".")
    assert f"{major}.{int(minor) - 1}.0" in recorded


@each_release
def test_recorded_messages_and_documents_keep_their_meaning(release):
    recorded = messages.load(release)
    assert {message.kind for message in recorded} == {"document", "request", "response"}
    for message in recorded:
        if message.name in CHANGED_CALLS | REMOVED_DOCUMENTS or is_of_older_revision(message):
            continue
        value = messages.decode(message.kind, message.name, message.data)
        changes = find_changes(
            message.value, join_case_packs(value), f"{message.kind} {message.name}"
        )
        if "ProblemVersion" in message.name or message.name.endswith("_problem"):
            # In a problem version, these repeated its own fields, or were unset.
            changes = [c for c in changes if not REPEATED_FIELD_PATTERN.search(c)]
        assert [c for c in changes if not c.partition(":")[0].endswith(REMOVED_FIELDS)] == []


def test_calls_of_an_older_revision_are_refused_with_the_remedy():
    recorded = messages.load(RELEASES_DIR / "0.3.0")
    requests = [m for m in recorded if m.kind == "request" and is_of_older_revision(m)]
    assert {"report", "add", "registered_judicators"} <= {request.name for request in requests}
    for request in requests:
        header = ThriftReader(request.data).header
        older_codec = copy.copy(METHODS[request.name])
        older_codec.wire_name = header.name
        with pytest.raises(JudicatorError, match="Stop all nodes, upgrade them"):
            older_codec.decode_response(parse(request.data).error_response, header.sequence)


def test_only_added_keys_are_compatible():
    recorded = {"a": [{"b": 1}]}
    assert find_changes(recorded, {"a": [{"b": 1, "c": 2}], "d": 3}) == []
    changed: list[object] = [{"a": [{"b": 2}]}, {"a": [{}]}, {"a": []}, {"a": None}, {}]
    for current in changed:
        assert find_changes(recorded, current)
