"""The current code keeps the promises of docs/compatibility.md to every recorded release."""

import pytest

from accord import __version__
from tests.support.releases import RELEASES, find_changes, messages, names

each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)


def test_the_current_version_is_recorded():
    recorded = [release.name for release in RELEASES]
    assert __version__ in recorded, "Run python -m tests.support.releases"


@each_release
def test_recorded_messages_and_documents_keep_their_meaning(release):
    recorded = messages.load(release)
    assert {message.kind for message in recorded} == {"document", "request", "response"}
    for message in recorded:
        value = messages.decode(message.kind, message.name, message.data)
        assert find_changes(message.value, value, f"{message.kind} {message.name}") == []


@each_release
def test_no_public_name_is_removed(release):
    recorded = (release / names.FILE_NAME).read_text().splitlines()
    assert sorted(set(recorded) - names.list_names()) == []


def test_only_added_keys_are_compatible():
    recorded = {"a": [{"b": 1}]}
    assert find_changes(recorded, {"a": [{"b": 1, "c": 2}], "d": 3}) == []
    changed: list[object] = [{"a": [{"b": 2}]}, {"a": [{}]}, {"a": []}, {"a": None}, {}]
    for current in changed:
        assert find_changes(recorded, current)
