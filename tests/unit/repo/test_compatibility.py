"""The current code keeps the promises of docs/compatibility.md to every recorded release."""

import pytest

from accord import __version__
from tests.support.releases import RELEASES, find_changes, messages

CHANGED_CALLS = {"attestation", "public_key", "blob_size"}
"""Calls that were removed on purpose, or lost an argument that the previous version leaves empty."""
REMOVED_FIELDS = (".migrated", ".migrated_problems")
"""Fields of documents that were removed on purpose. Only data from 0.1 had values in them."""

each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)


def test_the_previous_minor_version_is_recorded():
    recorded = [release.name for release in RELEASES]
    major, minor, _ = __version__.split(".")
    assert f"{major}.{int(minor) - 1}.0" in recorded


@each_release
def test_recorded_messages_and_documents_keep_their_meaning(release):
    recorded = messages.load(release)
    assert {message.kind for message in recorded} == {"document", "request", "response"}
    for message in recorded:
        if message.name in CHANGED_CALLS:
            continue
        value = messages.decode(message.kind, message.name, message.data)
        changes = find_changes(message.value, value, f"{message.kind} {message.name}")
        assert [c for c in changes if not c.partition(":")[0].endswith(REMOVED_FIELDS)] == []


def test_only_added_keys_are_compatible():
    recorded = {"a": [{"b": 1}]}
    assert find_changes(recorded, {"a": [{"b": 1, "c": 2}], "d": 3}) == []
    changed: list[object] = [{"a": [{"b": 2}]}, {"a": [{}]}, {"a": []}, {"a": None}, {}]
    for current in changed:
        assert find_changes(recorded, current)
