"""Which archives of a container reach a client."""

import io
import itertools
import tarfile
import tracemalloc

import pytest

from accord.apps.docker.errors import DaemonError, UnsafeArchive
from accord.apps.docker.untrusted_tar import rewrite_archive
from tests.support.images import entry, hard_link, symlink

END = bytes(1024)
ROOT = entry("d/")
PREFIX_BYTES = 1024
"""The first name is repeated as a long name, before the first header."""
LONG = "x" * 200


def encode(*entries):
    return b"".join(
        info.tobuf(tarfile.GNU_FORMAT) + content + bytes(-len(content) % 512)
        for info, content in entries
    )


def rewrite(data, root="d", is_directory=True, **options):
    chunks = (data[start : start + 700] for start in range(0, len(data), 700))
    return rewrite_archive(chunks, root, is_directory=is_directory, **options)


def list_entries(data):
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:") as tar:
        return tar.getmembers()


def read_until_failure(chunks, error=UnsafeArchive):
    """Return what the client gets, which must not pass for an archive."""
    received = []
    with pytest.raises(error):
        received.extend(chunks)
    with pytest.raises(tarfile.ReadError):
        list_entries(b"".join(received))
    return b"".join(received)


def test_ordinary_entries_arrive_unchanged():
    data = encode(
        entry("d/", mode=0o1750, uid=5, gid=1 << 31, mtime=-1),
        entry("d/file", b"abc" * 100_001, mode=0o4755, mtime=1 << 34),
        entry("d/FILE"),
        entry(f"d/{LONG}/"),
        entry(f"d/{LONG}/\udcff..é\\\n"),
        hard_link("d/hard", f"d/{LONG}/\udcff..é\\\n"),
        symlink("d/absolute", "/etc"),
        symlink("d/up", f"../../{LONG}"),
        entry("d/fifo", type=tarfile.FIFOTYPE),
    )

    assert b"".join(rewrite(data + END + END, ignores_case=False))[PREFIX_BYTES:] == data + END


@pytest.mark.parametrize("only", [entry("d", "text"), symlink("d", "/etc")])
def test_a_single_file_or_link_arrives(only):
    data = encode(only) + END
    assert b"".join(rewrite(data, is_directory=False))[PREFIX_BYTES:] == data


@pytest.mark.parametrize("name", ["P*M\x18\x01\x02", "BZh91AY&SY", "P*M\x18" + "x" * 96, LONG])
def test_no_name_can_make_the_archive_look_compressed(name):
    data = b"".join(rewrite(encode(entry(name, "text")) + END, name, is_directory=False))
    assert data.startswith(b"././@LongLink")
    assert [member.name for member in list_entries(data)] == [name]


def test_a_new_root_applies_to_names_and_hard_links():
    data = encode(entry("./"), entry("./a"), hard_link("./b", "./a"), symlink("./c", "./a")) + END
    expected = encode(entry("/"), entry("/a"), hard_link("/b", "/a"), symlink("/c", "./a")) + END
    assert b"".join(rewrite(data, ".", new_root=""))[PREFIX_BYTES:] == expected


ATTACKS = {
    "parent": [entry("../bad")],
    "inner parent": [entry("d/../bad")],
    "parent as a directory": [entry("d/../", uname="bad")],
    "long parent": [entry(f"d/{LONG}/"), entry(f"d/{LONG}/../../../bad")],
    "absolute": [entry("/d/bad")],
    "sibling": [entry("dbad")],
    "unannounced directory": [entry("d/a/bad")],
    "below a link": [symlink("d/l", "/"), entry("d/l/bad")],
    "below a link, with a dot": [symlink("d/l", "/"), entry("d/./l/bad")],
    "below a link, with two slashes": [symlink("d/l", "/"), entry("d//l/bad")],
    "through a link": [symlink("d/l", "/x"), entry("d/l", "bad")],
    "through a link, with a slash": [
        symlink("d/l", "/x"),
        entry("d/l/", "bad", type=tarfile.REGTYPE),
    ],
    "directory over a link": [symlink("d/l", "/"), entry("d/l/"), entry("d/l/bad")],
    "link over a directory": [entry("d/l/"), symlink("d/l", "/bad")],
    "link over the root": [symlink("d", "/bad")],
    "hard link to a link": [symlink("d/l", "/"), hard_link("d/bad", "d/l")],
    "hard link below a link": [symlink("d/l", "/etc"), hard_link("d/bad", "d/l/passwd")],
    "hard link to the outside": [hard_link("d/bad", "/etc/passwd")],
    "hard link to a later file": [hard_link("d/bad", "d/a"), entry("d/a")],
    "link without a target": [symlink("d/bad", "")],
    "character device": [entry("d/bad", type=tarfile.CHRTYPE)],
    "block device": [entry("d/bad", type=tarfile.BLKTYPE)],
    "sparse file": [entry("d/bad", type=tarfile.GNUTYPE_SPARSE)],
    "pax header": [entry("d/x", "15 path=../bad\n", type=tarfile.XHDTYPE), entry("d/a")],
    "global header": [entry("d/x", "15 path=../bad\n", type=tarfile.XGLTYPE), entry("d/a")],
    "header inside a directory": [entry("d/a/", encode(entry("../bad")))],
    "negative size": [entry("d/bad", size=-512)],
    "huge name": [entry("d/" + "bad" * 9000)],
}


@pytest.mark.parametrize("attack", ATTACKS)
def test_an_unsafe_entry_never_reaches_the_client(attack):
    data = encode(ROOT, *ATTACKS[attack]) + END
    assert b"bad" not in read_until_failure(rewrite(data))


@pytest.mark.parametrize(
    ("first", "is_directory"), [(entry("e/"), True), (symlink("d", "/"), True), (ROOT, False)]
)
def test_the_first_entry_is_the_requested_path_with_the_type_of_its_status(first, is_directory):
    read_until_failure(rewrite(encode(first) + END, is_directory=is_directory))


@pytest.mark.parametrize("names", [("d/A", "d/a"), ("d/é", "d/e\u0301")])
def test_where_case_is_ignored_another_spelling_cannot_replace_a_link(names):
    data = encode(ROOT, symlink(names[0], "/x"), entry(names[1], "bad")) + END
    assert b"bad" not in read_until_failure(rewrite(data, ignores_case=True))


def test_fields_that_are_not_checked_are_not_passed_on():
    data = encode(ROOT, entry("d/a", "a", linkname="bad", uname="bad"))[:-3] + b"bad" + END
    assert b"".join(rewrite(data))[PREFIX_BYTES:] == encode(ROOT, entry("d/a", "a")) + END


@pytest.mark.parametrize("tail", [END + encode(entry("../bad")), b"bad" * 512], ids=["end", "junk"])
def test_data_that_is_no_entry_is_refused(tail):
    assert b"bad" not in read_until_failure(rewrite(encode(ROOT) + tail))


def test_an_archive_that_is_cut_off_anywhere_is_not_a_shorter_one():
    data = encode(ROOT, entry(f"d/{LONG}", bytes(600)), entry("d/b"))
    for size in range(0, len(data) + 1, 128):
        read_until_failure(rewrite(data[:size]))
    read_until_failure(rewrite(END))


def test_an_archive_ends_only_if_its_helper_succeeds():
    def fail_late():
        yield encode(ROOT) + END
        raise DaemonError

    read_until_failure(rewrite_archive(fail_late(), "d", is_directory=True), DaemonError)


def test_memory_grows_neither_with_a_files_size_nor_with_the_number_of_files():
    chunks = itertools.chain(
        [encode(ROOT)],
        (encode(entry(f"d/{number}{LONG}")) for number in range(2000)),
        [encode(entry("d/big", size=1 << 26))],
        itertools.repeat(bytes(1 << 14), (1 << 12) + 1),
    )

    tracemalloc.start()
    try:
        size = sum(map(len, rewrite_archive(chunks, "d", is_directory=True)))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size > 1 << 26
    assert peak_bytes < 1 << 20
