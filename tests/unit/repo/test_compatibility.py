"""The current code keeps the promises of docs/compatibility.md to every recorded release."""

import copy
import re

import pytest

from accord.rpc.binary import ThriftReader
from accord.rpc.methods import JudicatorError
from tests.support.paths import ROOT
from tests.support.releases import RELEASES, RELEASES_DIR, find_changes, messages
from tests.support.releases.installation import COMMITS
from tests.support.wire import METHODS, parse

REMOVED_FIELDS = (".has_test_modes", "Workspace.secret", ".last_reruns.count")
"""Fields of documents that were removed on purpose, because nothing read them."""
REMOVED_CALLS = ("keep_blob",)
"""Calls of older revisions that have been replaced."""

each_release = pytest.mark.parametrize(
    "release",
    [r for r in RELEASES if (r / messages.FILE_NAME).exists()],
    ids=lambda path: path.name,
)


def is_of_older_revision(message: messages.Message) -> bool:
    if message.kind == "document" or message.name not in METHODS:
        return False
    return ThriftReader(message.data).header.name != METHODS[message.name].wire_name


def test_every_release_has_its_stores_recorded():
    changelog = (ROOT / "CHANGELOG.md").read_text()
    assert {*re.findall(r"^## (\d+\.\d+\.0)$", changelog, re.MULTILINE)} <= COMMITS.keys()
    for version in COMMITS:
        archives = {path.name for path in (RELEASES_DIR / version).iterdir()}
        assert {"sqlite.tar.xz", "mongodb.tar.xz"} <= archives


@each_release
def test_recorded_messages_and_documents_keep_their_meaning(release):
    recorded = messages.load(release)
    assert {message.kind for message in recorded} == {"document", "request", "response"}
    for message in recorded:
        if is_of_older_revision(message) or message.name in REMOVED_CALLS:
            continue
        value = messages.decode(message.kind, message.name, message.data)
        changes = find_changes(message.value, value, f"{message.kind} {message.name}")
        assert [c for c in changes if not c.partition(":")[0].endswith(REMOVED_FIELDS)] == []


def test_calls_of_an_older_revision_are_refused_with_the_remedy():
    recorded = messages.load(RELEASES_DIR / "0.6.0")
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
