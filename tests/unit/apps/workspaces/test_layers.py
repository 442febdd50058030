"""Saving files as a layer, and applying it."""

import io
import os
import stat
from pathlib import Path

import pytest

from accord.apps.workspaces.guest.layers import (
    MAX_PATH_CHARS,
    ChangeTracker,
    apply_layer,
    remove,
    scan,
)

LONG_NAME = "d" * 255


@pytest.fixture(autouse=True)
def _enter_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def save(directory):
    """Return a layer with all that a directory holds."""
    os.chdir(directory)
    entries = {f"{directory}/{path}"[1:]: status for path, status in scan().items()}
    os.chdir("/")
    tracker, layer = ChangeTracker(), io.BytesIO()
    tracker.record(entries, 0, set())
    tracker.write_layer(layer, 0)
    os.chdir(directory)
    return layer.getvalue()


def save_and_restore(directory):
    layer = save(directory)
    for path in [*directory.iterdir()]:
        remove(str(path))
    assert not any(directory.iterdir())
    apply_layer(io.BytesIO(layer))
    return layer


def descend(depth):
    for _ in range(depth):
        Path(LONG_NAME).mkdir(exist_ok=True)
        os.chdir(LONG_NAME)


def test_extended_attributes_keep_any_name(tmp_path):
    attributes = {"user.=": b"1", "user.a=b": b"\xff", "user.%3D": b"2", "user.é\udcff": b""}
    (file := tmp_path / "file").touch()
    for name, value in attributes.items():
        os.setxattr(file, name, value)
    save_and_restore(tmp_path)
    assert {name: os.getxattr(file, name) for name in attributes} == attributes


def test_a_removed_attribute_of_a_directory_does_not_come_back(tmp_path):
    Path("directory").mkdir()
    layer = save(tmp_path)
    os.setxattr("directory", "user.earlier", b"")
    apply_layer(io.BytesIO(layer))
    assert "user.earlier" not in os.listxattr("directory")


def test_a_file_that_a_socket_has_replaced_does_not_come_back(tmp_path):
    os.mknod(file := tmp_path / "file", stat.S_IFSOCK)
    layer = save(tmp_path)
    file.unlink()
    file.write_text("the image's")
    apply_layer(io.BytesIO(layer))
    assert not file.exists()


def test_paths_that_no_system_call_accepts_are_stored(tmp_path):
    (tmp_path / "file").write_text("deep")
    descend(20)
    os.link(tmp_path / "file", "twin")
    Path("link").symlink_to("twin")
    save_and_restore(tmp_path)
    descend(20)
    assert Path("link").samefile(tmp_path / "file")


def test_a_path_beyond_the_limit_is_refused_with_the_reason(tmp_path):
    descend(MAX_PATH_CHARS // len(LONG_NAME) + 1)
    with pytest.raises(OSError, match="exceeded the limit of 16,384 characters"):
        save(tmp_path)


@pytest.mark.parametrize("offsets", [(), (0,), (1 << 20, 3 << 20), ((4 << 20) - 1,)])
def test_holes_take_no_space_in_a_layer_or_after_it(tmp_path, offsets):
    with (path := tmp_path / "sparse").open("wb") as file:
        file.truncate(4 << 20)
        for offset in offsets:
            os.pwrite(file.fileno(), b"x", offset)
    content = path.read_bytes()
    (tmp_path / "other").write_text("intact")
    assert len(save_and_restore(tmp_path)) < 1 << 20
    assert 512 * path.stat().st_blocks < 1 << 20
    assert (path.read_bytes(), (tmp_path / "other").read_text()) == (content, "intact")


def test_hard_links_to_symbolic_links_and_pipes_are_kept(tmp_path):
    Path("link").symlink_to("nowhere")
    os.mkfifo("pipe")
    for name in ("link", "pipe"):
        os.link(name, f"{name}-twin", follow_symlinks=False)
    save_and_restore(tmp_path)
    assert [os.lstat(name).st_nlink for name in ("link", "pipe")] == [2, 2]
