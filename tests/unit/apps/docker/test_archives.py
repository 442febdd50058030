"""What a client is told about a path in a container."""

import json
import stat

import pytest

from accord.apps.docker.archives import clean_path, parse_status
from accord.apps.docker.errors import UnsafeArchive, Unsupported


def encode(**fields):
    link = {"name": "l", "size": 1, "mode": stat.S_IFLNK, "modified_at": 0, "link_target": "/a"}
    return json.dumps(link | fields).encode()


def test_the_name_comes_from_the_request():
    assert parse_status(encode(name="../x"), "/d/l").name == "l"


@pytest.mark.parametrize(("target", "told"), [("/a/\udcff", "/a/\udcff"), ("/", "/.")])
def test_a_resolved_target_is_passed_on(target, told):
    assert parse_status(encode(link_target=target), "/l").link_target == told


@pytest.mark.parametrize("target", ["", "a", "/a/..", "//", "/a/", "/a/.", "/a\0"])
def test_a_target_that_would_confuse_the_renaming_of_entries_is_refused(target):
    with pytest.raises(UnsafeArchive):
        parse_status(encode(link_target=target), "/l")


@pytest.mark.parametrize("path", ["/", "/d/."])
def test_a_link_cannot_take_the_place_of_the_destination(path):
    with pytest.raises(UnsafeArchive):
        parse_status(encode(), path)


@pytest.mark.parametrize(
    "line",
    [b"", b"\xff", b"[" * 60_000, encode(mode=-1), encode(modified_at=float("nan"))],
    ids=["empty", "binary", "nested", "mode", "time"],
)
def test_a_malformed_status_is_refused(line):
    with pytest.raises(UnsafeArchive):
        parse_status(line, "/l")


@pytest.mark.parametrize("path", ["..", "a/..", "/a\N{REPLACEMENT CHARACTER}"])
def test_a_path_whose_entries_the_client_would_not_rename_is_refused(path):
    with pytest.raises(Unsupported):
        clean_path(path)
