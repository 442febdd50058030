"""What the unpacker counts, and whom it blames for an error."""

import errno
import os

import pytest

from accord.sandbox.guest import file_trees, unpack_layer
from accord.sandbox.guest.unpack_layer import (
    EXIT_BAD_ARCHIVE,
    EXIT_NO_SPACE,
    EXIT_OVER_BUDGET,
    LayerLimits,
)
from tests.support.images import entry, hard_link, make_tar

MACHINE_ERRNOS = [errno.EIO, errno.ENOMEM, errno.EMFILE, errno.ENOENT, errno.EUCLEAN]


@pytest.fixture
def unpack(tmp_path):
    """Return a function that unpacks entries as a layer, and returns the exit code and the output."""
    umask = os.umask(0o022)

    def run(entries, **limits):
        (archive := tmp_path / "archive").write_bytes(make_tar(entries))
        encoded = LayerLimits(1 << 30, **limits).encode()
        return unpack_layer.main("image", str(archive), encoded, str(tmp_path / "files"))

    yield run
    os.umask(umask)


def fail_with(error):
    def fail(*_arguments, **_options):
        raise error

    return fail


def test_implied_directories_take_inodes_and_hard_links_take_none(unpack):
    exit_code, output = unpack([entry("a/b/file"), hard_link("a/twin", "a/b/file")])
    assert (exit_code, int(output.split()[1])) == (0, 3)


def test_no_file_is_created_beyond_the_budget_of_inodes(unpack, tmp_path):
    exit_code, output = unpack([entry(name) for name in "abcde"], budget_inodes=3)
    assert (exit_code, int(output.split()[1])) == (EXIT_OVER_BUDGET, 4)
    assert len(list((tmp_path / "files").iterdir())) == 3


def test_no_file_takes_the_inodes_that_must_stay_free(unpack, tmp_path):
    if not os.statvfs(tmp_path).f_files:
        pytest.skip("This file system has no limit on inodes.")
    assert unpack([entry("a")], min_free_bytes=1, min_free_inodes=1 << 62)[0] == EXIT_NO_SPACE


@pytest.mark.parametrize(
    "error",
    [MemoryError(), *(OSError(code, os.strerror(code)) for code in MACHINE_ERRNOS)],
    ids=repr,
)
def test_an_error_that_the_archive_does_not_prove_is_the_machines(unpack, monkeypatch, error):
    monkeypatch.setattr(os, "utime", fail_with(error))
    monkeypatch.setattr(unpack_layer, "MAX_MEMORY_BYTES", 1 << 50)
    with pytest.raises(type(error)):
        unpack([entry("a")])


def test_a_name_that_is_too_long_is_the_archives_fault(unpack):
    assert unpack([entry("x" * 300)])[0] == EXIT_BAD_ARCHIVE


def test_a_disk_error_never_becomes_part_of_a_layers_checksum(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "listdir", fail_with(OSError(errno.EIO, "Input/output error")))
    with pytest.raises(OSError, match="Input/output"):
        file_trees.hash_tree(bytes(tmp_path))
